"""Starts a member: from its stores or without data, up to its first turn.

Without data there are two cases. The first members of a new cluster all begin with the same state. A member that joins
begins with no state, and the leader sends it.

The simulator's members start with the same steps, except those that wait: `bootstrap`, `check_contents`,
`served_methods`, `begin_duties` and `Publication`.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Mapping, Sequence

import trio

from trimaran.api.call import Method
from trimaran.api.errors import ApiError
from trimaran.hooks.loader import make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import ConsensusOptions, OrderPlugin
from trimaran.hooks.storage import LogContents, StateStore, StorageCorruptError, StorageForeignError
from trimaran.member import auto_compaction
from trimaran.member.corruption import CorruptionCheck
from trimaran.member.learners import Promoter
from trimaran.member.member import Member, MemberRandomness
from trimaran.member.services import all_methods, served_paths
from trimaran.member.version import api_version
from trimaran.member.version_keeper import VersionKeeper
from trimaran.runtime.config import EXISTING, ConfigError, NodeConfig
from trimaran.runtime.identity import (
    REPLACE_ADVICE,
    Identity,
    new_incarnation,
    read_identity,
    read_incarnation,
    write_identity,
)
from trimaran.runtime.install import settle
from trimaran.runtime.join import ask_each_member, find_cluster, place_in
from trimaran.runtime.new_cluster import alone
from trimaran.runtime.peers import Peers
from trimaran.runtime.stores import Stores, StoreWork
from trimaran.state.entry import Kind
from trimaran.state.machine import Machine, Outcome
from trimaran.state.membership import MemberInfo, cluster_id, initial_members

#: Number of records between two log lines about the progress of loading.
_PROGRESS_RECORDS = 250_000
#: How long a member of a new cluster asks the others whether it was started before.
_ASK_S = 2.0
#: A single member cuts its log at the start if it has more applied bytes than this: less is not worth two syncs.
_APPLIED_BYTES_MAX = 1024 * 1024


async def start_member(
    config: NodeConfig, order: OrderPlugin, stores: Stores, peers: Peers, random: MemberRandomness, log: Logger
) -> Member:
    """Load, bootstrap or join. Raises StorageError if the stores belong to another member or do not fit each other, and
    ConfigError if this member does not fit into the cluster.
    """
    open_consensus, options = order.open_consensus, make_options(order, config.order_options)
    assert open_consensus is not None, "a shared log has a start of its own"
    contents = await stores.log_worker.run(stores.log.load)
    machine = await load_machine(stores, log)
    if reason := machine.version.objection(machine.version.current):
        raise StorageForeignError(f"{config.data_dir}: {reason}")
    if machine.members.cluster_id == 0:
        _check_empty(contents)
        peers.incarnation = new_incarnation(random)
        own_id = await _begin(config, stores, peers, machine, log)
    else:
        own_id = _own_id(config, stores, machine)
        contents = await stores.log_worker.run(lambda: settle(stores, contents, machine))
    check_contents(contents, machine)
    if not peers.incarnation:
        peers.incarnation = _own_incarnation(config, stores, machine, own_id, random)
    if config.force_new_cluster:
        contents = await stores.log_worker.run(lambda: alone(stores.log, contents, machine, own_id))
        log.warning(
            "cluster_forced", member=f"{own_id:x}", next_step="restart without --force-new-cluster, then `member add`"
        )
    if machine.conf_state.members() == (own_id,):
        contents = await _cut_applied(contents, machine, stores)
    try:
        consensus = open_consensus(
            ConsensusOptions(
                own_id,
                contents,
                machine.conf_state,
                machine.applied_index,
                random,
                config.election_ticks,
                config.pre_vote,
                config.initial_election_tick_advance,
                options,
            )
        )
    except ValueError as error:
        raise StorageCorruptError(f"the log in {config.data_dir} contradicts itself: {error}") from error
    member = Member(config.member(), consensus, machine, random=random, now=trio.current_time())
    return await settled(member, stores)


async def settled(member: Member, stores: Stores) -> Member:
    """The last step of a start: log and state are valid and belong together. Only from here on may the start change data
    on disk.
    """
    await stores.state_worker.run(stores.state.sync)
    member.measured(*await stores.state_worker.run(stores.state.size))
    # A million keys are a million objects. Freezing them keeps the garbage collector from scanning all of them
    # repeatedly.
    gc.collect()
    gc.freeze()
    return member


def served_methods(member: Member, store_work: StoreWork) -> Mapping[str, Method]:
    """The methods of the member, by path. Its reported API level is computed from them."""
    methods = all_methods(member, store_work)
    member.api_version = api_version(served_paths(methods))
    return methods


def begin_duties(member: Member, corruption: CorruptionCheck, versions: VersionKeeper) -> None:
    """Start the member's periodic tasks."""
    auto_compaction.start(member)
    Promoter(member).start()
    corruption.start()
    versions.start()


class Publication:
    """Proposes the member's name and client URLs until the cluster has them.

    `done` is called once they are applied here, `failed` with each error before the next attempt.
    """

    def __init__(
        self, member: Member, info: MemberInfo, done: Callable[[], None], failed: Callable[[ApiError], None]
    ) -> None:
        self._member = member
        self._kind = Kind.ARRIVE if member.consensus is None else Kind.PUBLISH
        self._body = info.message().SerializeToString()
        self._done = done
        self._failed = failed
        self._is_done = False

    def propose(self) -> None:
        """Call this again after a snapshot was installed: it may contain the entry, whose outcome is then never
        reported.
        """
        if not self._is_done:
            self._member.propose(self._kind, self._body, self._ended)

    def again(self) -> None:
        """The cluster has forgotten the member."""
        if self._is_done:
            self._is_done = False
            self.propose()

    def _ended(self, outcome: Outcome) -> None:
        member = self._member
        if self._is_done:
            return
        if outcome.error is None:
            self._is_done = True
            self._done()
        elif member.stopped is None:
            self._failed(outcome.error)
            member.timers.call_after(member.config.heartbeat_s, self.propose)


# Without data.


async def _begin(config: NodeConfig, stores: Stores, peers: Peers, machine: Machine, log: Logger) -> int:
    """Make an empty machine a member of a new or an existing cluster. Returns the member's id."""
    wanted: dict[str, Sequence[str]] = {name: tuple(urls) for name, urls in config.initial_peer_urls().items()}
    known = read_identity(config.data_dir) if stores.data_dir is not None else None
    if config.initial_cluster_state == EXISTING:
        return await _join(config, stores, peers, machine, wanted, log)
    if known is not None:
        raise ConfigError(
            f"{config.data_dir} is of member {known.member:x} of cluster {known.cluster:x}, whose data is not there. If the "
            "storage's options name another place, correct them. If the member was about to join the cluster, start it with "
            "--initial-cluster-state existing. If the data is lost, replace the member or restore a snapshot "
            "(docs/disaster-recovery.md). For a new cluster, give another --data-dir"
        )
    initial = initial_members(wanted, config.initial_cluster_token)
    own = next(member for member in initial if member.name == config.name)
    cluster = cluster_id(member.id for member in initial)
    if len(initial) > 1:
        await _check_not_here_before(peers, own, cluster, initial, log)
    await stores.state_worker.run(lambda: bootstrap(machine, stores.state, initial, cluster))
    _remember(stores, Identity(own.id, cluster), peers.incarnation)
    log.info("bootstrapped", cluster_id=f"{cluster:x}", member_id=f"{own.id:x}", members=len(initial))
    return own.id


async def _join(
    config: NodeConfig,
    stores: Stores,
    peers: Peers,
    machine: Machine,
    wanted: Mapping[str, Sequence[str]],
    log: Logger,
) -> int:
    others = [url for name, urls in wanted.items() if name != config.name for url in urls]
    roster = await find_cluster(peers, others, log)
    own = place_in(roster, wanted, config.name)
    if own.published:
        raise ConfigError(f"member {own.id:x} ({own.name}) was started before, and its data is gone: {REPLACE_ADVICE}")
    _remember(stores, Identity(own.id, roster.cluster), peers.incarnation)
    # Not saved in a batch: the state comes with the leader's snapshot.
    machine.members.cluster_id = roster.cluster
    peers.attach_to(own.id, roster.cluster, roster.members)
    log.info("joining", cluster_id=f"{roster.cluster:x}", member_id=f"{own.id:x}", learner=own.is_learner)
    return own.id


async def _check_not_here_before(
    peers: Peers, own: MemberInfo, cluster: int, initial: Sequence[MemberInfo], log: Logger
) -> None:
    """Refuse to start a member of a new cluster if the others know it as started: it has lost its data and its votes.

    At the very first start no other member may answer, so a missing answer is accepted: the others check this member's
    incarnation at every connection. This check also covers a cluster that has not recorded one. Raises ConfigError.
    Source: etcd server/etcdserver/cluster_util.go isMemberBootstrapped (behaviour).
    """
    urls = [url for each in initial if each.id != own.id for url in each.peer_urls]
    for roster in await ask_each_member(peers, urls, _ASK_S, log):
        found = next((member for member in roster.members if member.id == own.id), None)
        if roster.cluster != cluster:
            continue
        if found is None:
            raise ConfigError(
                f"member {own.id:x} ({own.name}) has been removed from the cluster: once it has been added again "
                "(`member add`), start it with --initial-cluster-state existing"
            )
        if found.published:
            raise ConfigError(
                f"member {own.id:x} ({own.name}) was started before, and its data is gone: {REPLACE_ADVICE}"
            )


def _remember(stores: Stores, identity: Identity, incarnation: int) -> None:
    if stores.data_dir is not None:
        write_identity(stores.data_dir.path, identity, incarnation)


async def load_machine(stores: Stores, log: Logger) -> Machine:
    machine = Machine(stores.state)
    reported = 0
    for records in machine.load_slices():
        if records - reported >= _PROGRESS_RECORDS:
            reported = records
            log.info("loading", records=records)
        await trio.lowlevel.checkpoint()
    return machine


async def _cut_applied(contents: LogContents, machine: Machine, stores: Stores) -> LogContents:
    """Cut the log at the applied index.

    A single member has no followers that need it; this saves memory and later starts.
    """
    count = machine.applied_index - contents.start_index
    if sum(len(entry.data) for entry in contents.entries[:count]) <= _APPLIED_BYTES_MAX:
        return contents
    index, term = machine.applied_index, machine.applied_term
    await stores.state_worker.run(stores.state.sync)  # after the cut, only the state has these entries
    await stores.log_worker.run(lambda: stores.log.compact(index, term))
    return contents._replace(start_index=index, start_term=term, entries=contents.entries[count:])


def bootstrap(machine: Machine, state: StateStore, initial: Sequence[MemberInfo], cluster: int) -> None:
    """Write the first state of a new cluster, durably. Blocks."""
    machine.bootstrap(initial, cluster)
    if len(initial) == 1:  # several founders may run different builds
        machine.version.begin_at_own(machine.store.batch)
    batch = machine.take_batch()
    state.commit(batch)
    state.sync()
    machine.store.committed(batch)


# From existing data.


def _own_id(config: NodeConfig, stores: Stores, machine: Machine) -> int:
    identity = read_identity(stores.data_dir.path) if stores.data_dir is not None else None
    if identity is not None:
        own_id, cluster = identity
    else:
        wanted: dict[str, Sequence[str]] = {name: tuple(urls) for name, urls in config.initial_peer_urls().items()}
        initial = initial_members(wanted, config.initial_cluster_token)
        own_id, cluster = next(m.id for m in initial if m.name == config.name), machine.members.cluster_id
    if machine.members.is_removed(own_id):
        raise StorageForeignError(
            f"member {own_id:x} has been permanently removed from the cluster: move {config.data_dir} aside; to return, it "
            "must be added again, with `member add`"
        )
    if own_id not in machine.members or cluster != machine.members.cluster_id:
        raise StorageForeignError(
            f"{config.data_dir} belongs to another member of cluster {machine.members.cluster_id:x}: start with the "
            "--name, --initial-cluster and --initial-cluster-token it was created with, or give another --data-dir; if its "
            "storage is on a server, give another place there too"
        )
    _check_not_another(config, machine, own_id)
    return own_id


def _own_incarnation(
    config: NodeConfig, stores: Stores, machine: Machine, own_id: int, random: MemberRandomness
) -> int:
    """A directory that was restored, or written by an earlier release, gets one now. Raises StorageForeignError."""
    stored = read_incarnation(stores.data_dir.path) if stores.data_dir is not None else 0
    own = machine.members.get(own_id)
    recorded = own.incarnation if own is not None else 0
    if stored and machine.members.is_other_incarnation(own_id, stored) and not config.force_new_cluster:
        raise StorageForeignError(f"{config.data_dir} is not the current data of member {own_id:x}: {REPLACE_ADVICE}")
    incarnation = recorded or stored or new_incarnation(random)
    if incarnation != stored:
        _remember(stores, Identity(own_id, machine.members.cluster_id), incarnation)
    return incarnation


def _check_not_another(config: NodeConfig, machine: Machine, own_id: int) -> None:
    """Settings of the first start are ignored later and may have changed. But they must not be another member's."""
    for member in machine.members.all():
        if member.id != own_id and member.name == config.name:
            own = machine.members.get(own_id)
            raise StorageForeignError(
                f"{config.data_dir} belongs to member {own_id:x} ({own.name if own else ''}), and --name {config.name} is "
                f"member {member.id:x}: give each its own --data-dir"
            )


def _check_empty(contents: LogContents) -> None:
    """A joining member may have voted before it received the state, but it cannot have entries."""
    if contents.entries or contents.start_index:
        raise StorageForeignError(
            "the log has entries and the state store is empty: a part of the data is missing, or the two are not of one member. "
            "Restore both as they were at one time, or move both away to start without data"
        )


def check_contents(contents: LogContents, machine: Machine) -> None:
    """The log must continue from the applied index without a gap. A state ahead of its log was not written from it."""
    last = contents.start_index + len(contents.entries)
    if machine.applied_index < contents.start_index or machine.applied_index > last:
        raise StorageForeignError(
            f"the state store has applied entry {machine.applied_index}, and the log holds {contents.start_index + 1} "
            f"to {last}: the two do not belong together. Restore both as they were at one time"
        )
