"""Starts a member: from its stores or without data, up to its first turn.

Without data there are two cases. The first members of a new cluster all begin with the same state. A member that joins
begins with no state, and the leader sends it. decision.py chooses.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import ConsensusOptions
from trimaran.hooks.storage import LogContents, StateStore, StorageCorruptError, StorageError, StorageForeignError
from trimaran.member.member import Member
from trimaran.member.parts.replication import Replication
from trimaran.order import Consensus, Order
from trimaran.runtime.base.config import NEW, ConfigError, NodeConfig
from trimaran.runtime.cluster.damage import end_repair, load_log, mismatch, read_log
from trimaran.runtime.cluster.decision import File, Listing, Mark, Refusal, Step, decide
from trimaran.runtime.cluster.engine import EngineOwner
from trimaran.runtime.cluster.exchange import Exchange
from trimaran.runtime.cluster.findings import Findings
from trimaran.runtime.cluster.initial_cluster import checked_initial_cluster
from trimaran.runtime.cluster.join import Place, ask_each_member, find_place, missing_data
from trimaran.runtime.cluster.lone_member import check_listed_members
from trimaran.runtime.cluster.new_cluster import force
from trimaran.runtime.cluster.repair_policy import Repairs
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.identity import Identity, new_incarnation, write_identity
from trimaran.runtime.storage.install import settle
from trimaran.runtime.storage.stores import LOG_ADVICE, Stores, StoreWork
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo, cluster_id, initial_members

#: Number of records between two log lines about the progress of loading.
_PROGRESS_RECORDS = 250_000
#: How long a member of a new cluster asks the others whether it was started before.
_ASK_S = 2.0
#: A single member truncates its log at the start if it has more applied bytes than this: less is not worth two syncs.
_APPLIED_BYTES_MAX = 1024 * 1024


class ConsensusEngine:
    """Implements engine.Engine for members that agree among themselves."""

    stores_data = True
    stall_advice = "check the disks and the links between members"

    def configure(self, config: NodeConfig, plugins: Plugins, log: Logger) -> NodeConfig:  # noqa: ARG002
        return config

    @asynccontextmanager
    async def start(self, resources: Resources, nursery: trio.Nursery) -> AsyncIterator[Member]:
        self.repairs = Repairs(resources)
        nursery.start_soon(resources.peers.run)
        yield await self._start_member(resources)

    async def _start_member(self, resources: Resources) -> Member:
        """Load the stores, and start the member. As part of `start`, its variables would keep the loaded log and state alive."""
        stores, log = resources.stores, resources.host.log
        found, repair_began = Findings(resources, await load_log(resources)), 0.0
        while True:
            step, was_damaged = None, stores.damage is not None
            try:
                step = decide(found.facts(), resources.config)
                if step is Step.LOAD:
                    is_usual = found.mark is Mark.NONE and not resources.config.force_new_cluster
                    found.machine = await load_machine(stores, log, may_skip_records=is_usual)
                    continue
                if step in (Step.SERVE, Step.BOOTSTRAP, Step.JOIN, Step.ASK):
                    member = await self._begin(resources, found, step)
                    break
            except StorageError:
                if was_damaged or stores.damage is None:
                    raise
                found.machine, found.contents = None, await read_log(stores, stores.reopen_log)
            if isinstance(step, Refusal):
                raise found.error(step)
            if step is Step.RECHECK:
                found.mark = Mark.NONE if await self.repairs.is_intact(found.own, found.contents) else Mark.CONFIRMED
            elif step is Step.REPAIR:
                repair_began, reason, found.machine = trio.current_time(), found.reason, None
                await self.repairs.at_start(found.own, found.contents, reason)
                found.mark = Mark.FINISHED
        if found.mark is Mark.FINISHED:
            member.metrics.repairs += 1
            seconds = round(trio.current_time() - repair_began, 3)
            log.info("repair_finished", index=member.machine.applied_index, seconds=seconds)
        return member

    async def _begin(self, resources: Resources, found: Findings, step: Step | Refusal) -> Member:
        """Carry out a step that ends the start. Raises ConfigError if the configuration does not match the cluster."""
        config, stores, peers, log = resources.config, resources.stores, resources.peers, resources.host.log
        contents, machine, place = found.contents, found.machine, None
        if step is Step.ASK:
            was_removed = found.facts().file is File.REMOVED or found.facts().listing is Listing.REMOVED
            machine = found.machine = None  # a removed member's keys are freed
            place, contents = await self.ask_for_place(resources, contents, was_removed=was_removed)
        machine = machine or await load_machine(stores, log)
        if step is Step.SERVE:
            await check_listed_members(resources, contents, machine, found.facts().file)
            own_id = found.own.member
            contents = await stores.log_worker.run(partial(settle, stores, contents, machine))
            recorded = getattr(machine.members.get(own_id), "incarnation", 0)
            # A directory that was restored, or written by an earlier release, gets one now.
            peers.incarnation = recorded or found.stored_incarnation or new_incarnation(resources.random)
            if peers.incarnation != found.stored_incarnation:
                _remember(stores, found.own, peers.incarnation)
        else:
            peers.incarnation = new_incarnation(resources.random)
            if step is Step.JOIN:
                place = await find_place(config, peers, log)
            own_id = (
                _join(place, stores, peers, machine, log)
                if place
                else await _found(config, stores, peers, machine, log)
            )
        if config.force_new_cluster:
            if place:
                raise found.error(Refusal.NOTHING_TO_FORCE)
            contents = await force(resources, contents, machine, own_id)
            identity = Identity(own_id, machine.members.cluster_id)
            _remember(stores, identity, peers.incarnation)  # clears a mark of removal
        # If the records turn out to be damaged, a log that is still whole can rebuild them.
        is_unverified = stores.saved_index is not None and stores.saved_index.loaded is machine.store
        may_rebuild_state = is_unverified and not contents.start_index
        is_alone = machine.conf_state.members() == (own_id,)
        if is_alone and not may_rebuild_state and not config.has_log_reader:
            contents = await _truncate_applied(contents, machine, stores)
        self._consensus = _open_consensus(resources, own_id, contents, machine)
        member = await start_member(resources, self._consensus, machine)
        if config.has_log_reader:  # it may lack any of the entries, until it says which it has
            member.replication.unread_after = contents.start_index
        await end_repair(stores)
        return member

    async def repair(self, node: EngineOwner, resources: Resources, reason: str) -> None:
        stores, member = resources.stores, node.member
        await self._exchange.hand_over(resources.config.election_timeout_s)
        self._exchange.halt()
        await node.recovery.drain()
        await stores.drain()
        contents = await read_log(stores, stores.reopen_log)
        own, applied = Identity(member.id, member.cluster_id), member.machine.applied_index
        await self.repairs.while_running(own, contents, applied, reason)
        machine = await load_machine(stores, node.log)
        contents = await stores.log_worker.run(lambda: settle(stores, contents, machine))
        check_contents(contents, machine)
        member.measured(*await stores.state_worker.run(stores.state.size))
        await end_repair(stores)
        self._consensus = _open_consensus(resources, member.id, contents, machine)
        self._exchange.continue_with(self._consensus)
        member.adopt(machine)
        node.recovery.resume()

    async def ask_for_place(
        self, resources: Resources, contents: LogContents, *, was_removed: bool
    ) -> tuple[Place | None, LogContents]:
        """Step.ASK: where a cluster has admitted this member, or None to bootstrap; and the contents of its emptied log."""
        raise NotImplementedError("only the engine for --initial-cluster-state auto asks")

    def connect(self, node: EngineOwner, resources: Resources, store_work: StoreWork) -> Exchange:
        worker = resources.stores.snapshot_worker
        self._exchange = Exchange(node, self._consensus, resources.peers, store_work, worker)
        return self._exchange


def _open_consensus(resources: Resources, own_id: int, contents: LogContents, machine: Machine) -> Consensus:
    config, open_consensus = resources.config, resources.order.open_consensus
    assert open_consensus is not None, "a shared log has its own engine"
    options = make_options(resources.order, config.order_options)
    try:
        return open_consensus(
            ConsensusOptions(
                own_id,
                contents,
                machine.conf_state,
                machine.applied_index,
                resources.random,
                config.election_ticks,
                config.pre_vote,
                config.initial_election_tick_advance,
                options,
            )
        )
    except ValueError as error:
        raise StorageCorruptError(f"the log in {config.data_dir} is inconsistent: {error}") from error


async def start_member(
    resources: Resources, order: Order, machine: Machine, replication: Replication | None = None
) -> Member:
    """The last step of any start: log and state are valid and belong together. Only now may data on disk change."""
    stores, host, config = resources.stores, resources.host, resources.config.member()
    member = Member(config, order, machine, random=resources.random, now=host.now(), host=host, replication=replication)
    return await settled(member, stores)


async def settled(member: Member, stores: Stores) -> Member:
    await stores.state_worker.run(stores.state.sync)
    member.measured(*await stores.state_worker.run(stores.state.size))
    return member


# Without data.


async def _found(config: NodeConfig, stores: Stores, peers: Peers, machine: Machine, log: Logger) -> int:
    """Make an empty machine a member of a new cluster. Returns the member's id."""
    wanted = await checked_initial_cluster(config)
    initial = initial_members(wanted, config.initial_cluster_token)
    own = next(member for member in initial if member.name == config.name)
    cluster = cluster_id(member.id for member in initial)
    if len(initial) > 1 and config.initial_cluster_state == NEW:
        await _check_not_here_before(peers, own, cluster, initial, log)
    if config.before_creation is not None:
        try:
            await stores.state_worker.run(config.before_creation)
        except ConfigError:
            # A late member creates nothing: the others have done that, and what it has found is theirs.
            urls = [url for each in initial if each.id != own.id for url in each.peer_urls]
            if not any(roster.cluster == cluster for roster in await ask_each_member(peers, urls, _ASK_S, log)):
                _unmark(stores)
                raise
    await stores.state_worker.run(lambda: bootstrap(machine, stores.state, initial, cluster))
    _remember(stores, Identity(own.id, cluster), peers.incarnation)
    log.info("bootstrapped", cluster_id=f"{cluster:x}", member_id=f"{own.id:x}", members=len(initial))
    return own.id


def _join(place: Place, stores: Stores, peers: Peers, machine: Machine, log: Logger) -> int:
    roster = place.roster
    own = next(member for member in roster.members if member.id == place.member)
    _remember(stores, Identity(own.id, roster.cluster), peers.incarnation)
    # Not saved in a batch: the state comes with the leader's snapshot.
    machine.members.cluster_id = roster.cluster
    peers.attach_to(own.id, roster.cluster, roster.members)
    log.info("joining", cluster_id=f"{roster.cluster:x}", member_id=f"{own.id:x}", learner=own.is_learner)
    return own.id


async def _check_not_here_before(
    peers: Peers, own: MemberInfo, cluster: int, initial: Sequence[MemberInfo], log: Logger
) -> None:
    """Refuse to start a member of a new cluster if the others know that it has started before: it has lost its data and its votes.

    At the very first start no other member may be up, so silence is accepted: the others check this member's
    incarnation at every connection. This check also covers a cluster that has not recorded one. Raises ConfigError.
    Source: etcd server/etcdserver/cluster_util.go isMemberBootstrapped (behaviour).
    """
    urls = [url for each in initial if each.id != own.id for url in each.peer_urls]
    for roster in await ask_each_member(peers, urls, _ASK_S, log):
        found = next((member for member in roster.members if member.id == own.id), None)
        unrestored = cluster_id(member.id for member in roster.members)  # a restore derives another ID
        if roster.cluster != cluster and (found is None or roster.cluster == unrestored):
            continue
        if found is None:
            raise ConfigError(
                f"member {own.id:x} ({own.name}) has been removed from the cluster: once it has been added again "
                "(`member add`), start it with --initial-cluster-state existing"
            )
        if found.published:
            raise missing_data(own)
        if roster.cluster != cluster and unrestored == cluster:
            raise ConfigError(
                f"cluster {roster.cluster:x} was restored from a backup, but its member {own.name} has no data: empty "
                "its data directory, and restore the same snapshot or --to-index as on the others "
                "(docs/reference/recovery-by-hand.md)"
            )


def _unmark(stores: Stores) -> None:
    if stores.data_dir is not None:
        with suppress(OSError):  # the refusal is the error to report
            stores.data_dir.unmark_if_empty()


def _remember(stores: Stores, identity: Identity, incarnation: int) -> None:
    if stores.data_dir is not None:
        write_identity(stores.data_dir.path, identity, incarnation)


async def load_machine(stores: Stores, log: Logger, *, may_skip_records: bool = False) -> Machine:
    """`may_skip_records`: use the saved index, if there is one. Old records are then verified after the start."""
    machine = Machine(
        stores.state, stores.value_cache_bytes, load_values=stores.loads_values(stores.state.size().in_use)
    )
    if may_skip_records and stores.saved_index is not None and stores.checked is not None:
        for _ in stores.saved_index.load(machine.store, stores.checked):
            await trio.lowlevel.checkpoint()
    reported = 0
    for records in machine.load_slices():
        if records - reported >= _PROGRESS_RECORDS:
            reported = records
            log.info("loading", records=records)
        await trio.lowlevel.checkpoint()
    return machine


async def _truncate_applied(contents: LogContents, machine: Machine, stores: Stores) -> LogContents:
    """Truncate the log at the applied index.

    A single member has no followers that need it; this saves memory and later starts.
    """
    count = machine.applied_index - contents.start_index
    if sum(len(entry.data) for entry in contents.entries[:count]) <= _APPLIED_BYTES_MAX:
        return contents
    index, term = machine.applied_index, machine.applied_term
    await stores.state_worker.run(stores.state.sync)  # after the truncation, only the state has these entries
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


def check_contents(contents: LogContents, machine: Machine) -> None:
    """Check that the log has no gap after the applied index. A state ahead of its log came from another log."""
    last = contents.start_index + len(contents.entries)
    if machine.applied_index < contents.start_index or machine.applied_index > last:
        raise StorageForeignError(f"{mismatch(contents, machine)}. {LOG_ADVICE}")
