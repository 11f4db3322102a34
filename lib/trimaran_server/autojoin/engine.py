"""Bootstraps or joins for a member without data, and responds to other newcomers, over the links between members."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import trio

from trimaran.api.learner_policy import MANUAL
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger, QuietLog
from trimaran.hooks.storage import LogContents
from trimaran.hooks.transport import Link, LinkError
from trimaran.member.base.steps import Steps, run
from trimaran.order import HardState
from trimaran.runtime.base.config import AUTO, ConfigError, NodeConfig
from trimaran.runtime.cluster.engine import EngineOwner
from trimaran.runtime.cluster.exchange import Exchange
from trimaran.runtime.cluster.initial_cluster import checked_initial_cluster
from trimaran.runtime.cluster.join import Place, Roster, ask_each_member, decode_roster, newest_roster
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.cluster.start import ConsensusEngine
from trimaran.runtime.links.greeting import Greeting, OutdatedError, Purpose, RemovedError
from trimaran.runtime.links.peer import REDIAL_MAX_S
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.identity import mark_removed, read_identity
from trimaran.runtime.storage.stores import Stores, StoreWork
from trimaran.state.cluster_version import objection
from trimaran.state.membership import MemberInfo
from trimaran_server.autojoin.admission import PROMOTION, Admission, is_reserved_for, unproved_claim
from trimaran_server.autojoin.aside import set_aside
from trimaran_server.autojoin.protocol import LISTEN_S, ROUND_S, Found, JoinRequest, JoinResponse, Newcomer, Standing

#: The pause between two rounds of requests, the wait at its own URL or for rosters, and how often a reason to wait is logged.
_ROUND_PAUSE_S: Final = 0.1
_PROBE_S: Final = 2.0
_LOG_AGAIN_S: Final = 30.0
#: A wait for longer than this is logged as a warning.
_WARN_S: Final = 20.0


class AutoJoinEngine(ConsensusEngine):
    def configure(self, config: NodeConfig, plugins: Plugins, log: Logger) -> NodeConfig:
        if config.initial_cluster_state == AUTO and not config.force_new_cluster:
            set_aside(config, plugins, log)
        promotes = config.initial_cluster_state == AUTO and config.learner_policy == MANUAL
        return replace(config, learner_policy=PROMOTION) if promotes else config

    async def ask_for_place(
        self, resources: Resources, contents: LogContents, *, was_removed: bool
    ) -> tuple[Place | None, LogContents]:
        config, stores, log = resources.config, resources.stores, resources.host.log
        identity = read_identity(config.data_dir) if stores.data_dir is not None else None
        urls = tuple(config.initial_advertise_peer_urls)
        if config.name in config.initial_peer_urls():
            urls = tuple((await checked_initial_cluster(config))[config.name])  # spelled as the cluster knows them
        elif not resources.peers.urls:
            raise ConfigError("--initial-cluster names another member, so --listen-peer-urls is required")
        request = JoinRequest(
            config.initial_cluster_token,
            config.name,
            urls,
            resources.random.getrandbits(64),
            config.learner_policy == PROMOTION,
        )
        newcomer = Newcomer(request, config.initial_peer_urls())
        newcomer.cluster_exists = identity is not None
        place = await _ask_until_placed(newcomer, resources.peers, log)
        if isinstance(place, Found):
            return None, contents
        if reason := objection(place.roster.version):
            raise ConfigError(reason)
        if identity is not None and was_removed:
            if place.roster.cluster != identity.cluster:
                raise ConfigError(
                    f"{config.data_dir} has data of cluster {identity.cluster:x}, but --initial-cluster leads to cluster "
                    f"{place.roster.cluster:x}: to join that one, move the data directory aside"
                )
            # Only now: a quorum has admitted this member, so it has every write.
            if contents.entries or contents.start_index:
                log.warning("old_data_discarded", reason="this member was removed, and joins again under a new ID")
            contents = await _empty(stores, config.data_dir)
        return place, contents

    def connect(self, node: EngineOwner, resources: Resources, store_work: StoreWork) -> Exchange:
        def changed(event: str, member: MemberInfo) -> None:
            node.log.warning(event, peer=f"{member.id:x}", name=member.name, urls=list(member.peer_urls))

        config = resources.config
        token = config.initial_cluster_token if config.initial_cluster_state == AUTO else None
        admission = Admission(node.member, token, config.remove_dead_members_after, changed, pre_vote=config.pre_vote)
        resources.peers.on_join = partial(_respond_as_member, admission, resources.peers)
        return super().connect(node, resources, store_work)


async def _empty(stores: Stores, data_dir: Path) -> LogContents:
    mark_removed(data_dir)  # so that the next start repeats this if it is interrupted
    await stores.log_worker.run(lambda: stores.log.reset(0, 0, HardState()))
    await stores.state_worker.run(lambda: stores.state.install({}, ()))
    return LogContents(HardState(), 0, 0, [])


async def _ask_until_placed(newcomer: Newcomer, peers: Peers, log: Logger) -> Found | Place:
    async def respond(link: Link) -> None:
        await _read_request(link)
        await _send_response(link, newcomer.respond())

    peers.on_join = respond
    peers.on_dialed = lambda greeting: newcomer.dialed_by(greeting.sender)
    began = trio.current_time()
    logged: dict[str, float] = {}

    def log_rarely(event: str, reason: str) -> None:
        now = trio.current_time()
        if reason not in logged or now - logged[reason] >= _LOG_AGAIN_S:
            logged[reason] = now
            is_long = event == "waiting_to_join" and now - began >= _WARN_S
            (log.warning if is_long else log.info)(event, reason=reason)

    failed = partial(log_rarely, "member_not_asked")
    while True:
        newcomer.has_listened = trio.current_time() - began >= LISTEN_S or not peers.urls
        # If a running member responds at this one's own URL, do not report the address to the leader as free.
        responses = await _ask_all(
            peers, newcomer.request, newcomer.request.peer_urls if peers.urls else (), _PROBE_S, failed
        )
        if not any(each.standing is Standing.RUNNING for each in responses.values()):
            responses = await _ask_all(peers, newcomer.request, newcomer.urls_to_ask, ROUND_S, failed)
        step = newcomer.conclude(responses)
        if isinstance(step, (Found, Place)):
            return step
        log_rarely("waiting_to_join", step.reason)
        await trio.sleep(_ROUND_PAUSE_S if trio.current_time() - began < 3 * LISTEN_S else REDIAL_MAX_S)


async def _ask_all(
    peers: Peers, request: JoinRequest, urls: Sequence[str], within_s: float, failed: Callable[[str], None]
) -> dict[str, JoinResponse]:
    responses: dict[str, JoinResponse] = {}

    async def ask(url: str) -> None:
        try:
            link = await peers.dial(url, Greeting(Purpose.JOIN, 0, 0, 0))
            try:
                await link.send([request.encode()])
                response = JoinResponse.decode(next(iter(await link.receive()), b""))
            finally:
                with trio.CancelScope(shield=True):
                    await link.aclose()
        except (LinkError, RemovedError, OutdatedError, ValueError) as error:
            failed(str(error) if isinstance(error, LinkError) else f"{url}: {error}")
        else:
            if response.standing is Standing.ADMITTED:
                timeout.deadline += _PROBE_S  # or a hung member could make every round expire during the check
                if await _is_outdated(response, request, peers, urls):
                    response = JoinResponse(Standing.RUNNING, f"{url} has an outdated list of members")
            responses[url] = response
            if response.standing is Standing.ADMITTED:
                nursery.cancel_scope.cancel()

    with trio.move_on_after(within_s) as timeout:
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(ask, url)
    return responses


async def _is_outdated(admitted: JoinResponse, request: JoinRequest, peers: Peers, urls: Sequence[str]) -> bool:
    """Whether the offered ID from `member add` was used, moved or removed: it is offered without asking the leader."""

    def is_reserved(roster: Roster) -> bool:
        return any(each.id == admitted.member and is_reserved_for(each, request) for each in roster.members)

    offered = decode_roster(admitted.roster)
    if not is_reserved(offered):
        return False  # the leader has created it for this request
    return not is_reserved(newest_roster(offered, await ask_each_member(peers, urls, _PROBE_S, QuietLog())))


async def _respond_as_member(admission: Admission, peers: Peers, link: Link) -> None:
    request = await _read_request(link)
    if reason := unproved_claim(request, link.proved, peers.known()):
        await _send_response(link, admission.refuse(request, reason))
        return
    responses: list[JoinResponse] = []
    done = trio.Event()

    def steps() -> Steps:
        responses.append((yield from admission.respond(request)))
        done.set()

    run(steps())
    await done.wait()
    await _send_response(link, responses[0])


async def _read_request(link: Link) -> JoinRequest:
    with trio.move_on_after(ROUND_S):
        try:
            return JoinRequest.decode(next(iter(await link.receive()), b""))
        except ValueError as error:
            raise LinkError(f"{link.remote}: {error}") from error
    raise LinkError(f"{link.remote} sent no join request")


async def _send_response(link: Link, response: JoinResponse) -> None:
    await link.send([response.encode()])
    with trio.move_on_after(ROUND_S):
        await link.receive()  # the other side closes after reading
