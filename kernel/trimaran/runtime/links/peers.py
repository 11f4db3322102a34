"""Links to the other members. Messages go out over links dialed here, and come in over links dialed by the peers.

Owns the transports, which members are dialed (peer.py keeps the links to each), and which links are accepted. It knows
only the sender and receiver of a message.
Invariants: a message reaches the member only over an accepted link of its sender; queues for peers are bounded; links
of removed members and of other incarnations are closed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import Any, Protocol

import trio

from trimaran.hooks.loader import TRANSPORT, PluginError, Plugins, installed, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import (
    UNIX,
    KnownPeer,
    Link,
    LinkError,
    Transport,
    TransportError,
    TransportOptions,
    canonical,
    scheme_of,
)
from trimaran.member.parts.peer_rpc_codec import PeerRpc
from trimaran.metrics.peer import PeerMetrics
from trimaran.order import LogDivergedError, LogLostError, Message, ProtocolError
from trimaran.runtime.base.config import AUTO, ConfigError, NodeConfig
from trimaran.runtime.links.greeting import (
    ENCRYPTED,
    DataLostError,
    Greeting,
    GreetingResult,
    OutdatedError,
    Purpose,
    RemovedError,
    accepted_data,
    decode_greeting,
)
from trimaran.runtime.links.peer import PING, Peer, Ponger, link_failure
from trimaran.runtime.links.witness import encode_report, recorded_index
from trimaran.state.membership import MemberInfo

#: The same on every member, whatever its settings; etcd's readBytesLimit. It holds the largest entry together with all
#: other proposals that a member may forward at once (member/parts/proposals.py).
MESSAGE_BYTES_MAX = 512 * 1024 * 1024
#: Minimum time between two log lines about the same refusal; and how many refusals are remembered for that.
REFUSAL_LOG_INTERVAL_S = 30.0
REFUSALS_KEPT_MAX = 1_000
#: How long a non-urgent message waits for another one to the same peer. The watches on a follower lag by this much.
WAIT_S = 0.002
#: How long it waits in all, while others keep coming: about five writes of a client that sends one at a time.
WAIT_MAX_S = 0.005
#: Limit for a handshake. Shorter with short timers, because a lost packet is only sent again after seconds.
HANDSHAKE_S = 5.0
#: How long a greeting may wait for its response.
_GREETING_S = 5.0
_STRANGERS_MAX = 8
#: The greetings whose response has the record of witness.py.
_WITNESSED = (Purpose.MESSAGES, Purpose.REPAIR)


class Inbox(Protocol):
    """The replica, as its links see it. Nothing here is called before `Peers.attach`."""

    def check_sender(self, greeting: Greeting, proved: frozenset[int] | None) -> tuple[GreetingResult, str]:
        """See greeting.check_greeting."""
        ...

    def decode(self, data: bytes) -> Message | PeerRpc:
        """Raises ValueError."""
        ...

    def deliver(self, message: Message | PeerRpc) -> None:
        """Handle a message for the member. Raises ProtocolError for one that no correct member sends."""
        ...

    def with_turn(self, work: Callable[[], None]) -> None:
        """Run `work`, which delivers messages, and then immediately the turn that they need."""
        ...

    def linked(self, peer: int, up: bool) -> None: ...

    async def receive_snapshot(self, link: Link, sender: int) -> None:
        """Receive a snapshot that `sender` streams over `link`. Raises LinkError."""
        ...

    async def send_state(self, link: Link, receiver: int) -> None:
        """Send this member's state to `receiver`, which is repairing itself. Raises LinkError."""
        ...

    def removed(self, why: str) -> None: ...

    def not_understood(self, reason: str) -> None: ...

    def data_lost(self, reason: str) -> None:
        """Another member has recorded a different incarnation of this one. That member may be mistaken."""
        ...

    def log_lost(self, reason: str) -> None:
        """This member lacks entries that it has acknowledged."""
        ...

    def diverged(self, reason: str) -> None:
        """This member has committed entries that its leader lacks."""
        ...

    def progress(self) -> tuple[int, int]:
        """The member's applied index, and the last index of its log."""
        ...

    def roster(self) -> bytes:
        """The response to a member that wants to join: cluster and members (join.py)."""
        ...

    def page(self, path: str) -> Any:
        """The content for HTTP clients under `path`; None for an unknown path."""
        ...


class Peers:
    """See the module. Listens from its construction on, and accepts in `run`. `ask_roster` is for a joining member."""

    def __init__(
        self, config: NodeConfig, plugins: Plugins, log: Logger, initial: Iterable[KnownPeer], *, listen: bool = True
    ) -> None:
        """Bind the listeners, or only check the transports. Raises TransportError, PluginError, ConfigError."""
        self._config = config
        self._log = log
        self._known: list[KnownPeer] = [KnownPeer(known.member, canonical(known.url)) for known in initial]
        #: The peers that may ask to join even while they are not members.
        self._listed = list(self._known) if config.initial_cluster_state == AUTO else []
        self._inbox: Inbox | None = None
        #: Until then, a link's handshake may have begun before the members were loaded.
        self._early_links_until = inf
        self._own = self._cluster = 0
        #: The incarnation of the data directory; set during startup.
        self.incarnation = 0
        #: Whether a wrapper encrypts this member's data; set during startup. And whether another member has said so.
        self.is_encrypted = False
        self.has_met_encrypted = False
        #: Set for `--initial-cluster-state auto`: serves a JOIN link, and learns who dials while this member starts.
        self.on_join: Callable[[Link], Awaitable[None]] | None = None
        self.on_dialed: Callable[[Greeting], None] | None = None
        #: A link without any response for this long is closed and dialed again.
        self.timeout_s = 2 * config.election_timeout_s
        #: The members that are dialed, and this one.
        self.members: Sequence[MemberInfo] = ()
        #: Peer URLs from the greetings of unknown or moved members, on transports without peer authentication.
        self.stranger_urls: deque[str] = deque(maxlen=_STRANGERS_MAX)
        self._peers: dict[int, Peer] = {}
        self._unflushed: dict[Peer, None] = {}
        #: The timer's deadline moves with the non-urgent messages, so it does not expire while urgent ones take them along.
        self._timer = trio.CancelScope()
        self._is_timer_stale = False
        #: By member id, for every member that was ever connected.
        self.metrics: dict[int, PeerMetrics] = {}
        self._accepted: dict[trio.CancelScope, Greeting] = {}
        self._nursery: trio.Nursery | None = None
        self._transports: dict[str, Transport] = {}
        self._refusals: dict[tuple[int, str], float] = {}
        self._plugins = plugins
        listening = list(config.listen_peer_urls)
        schemes = {scheme_of(url) for url in [*listening, *(known.url for known in self._known)]}
        try:
            for scheme in sorted(schemes):
                urls = [canonical(url) for url in listening if listen and scheme_of(url) == scheme]
                self._transports[scheme] = _open_transport(config, plugins, log, scheme, urls, self)
        except BaseException:
            self.close()
            raise

    @property
    def urls(self) -> list[str]:
        """The URLs on which this member listens, with the actual ports."""
        return [url for transport in self._transports.values() for url in transport.urls]

    def known(self) -> Iterable[KnownPeer]:
        """The current members of the cluster."""
        return self._known

    def page(self, path: str) -> Any:
        return None if self._inbox is None else self._inbox.page(path)

    def close(self) -> None:
        for transport in self._transports.values():
            transport.close()

    def attach(self, inbox: Inbox, own: int, cluster: int) -> None:
        """The member is ready: deliver incoming messages to `inbox`."""
        self._inbox, self._own, self._cluster = inbox, own, cluster
        for peer in self._peers.values():
            self._begin(peer)

    def attach_to(self, own: int, cluster: int, members: Sequence[MemberInfo]) -> None:
        """Like `follow`, for a joining member, which knows the members before it has any state."""
        self._own, self._cluster = own, cluster
        self.follow(members, lambda _: False)

    async def run(self) -> None:
        """Accept and dial, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for transport in self._transports.values():
                nursery.start_soon(transport.serve, self._welcome)
            for peer in self._peers.values():
                self._begin(peer)
            try:
                await self._send_waiting()
            finally:
                self._nursery = None

    def _begin(self, peer: Peer) -> None:
        """Start to dial the peer, once the nursery and the member exist."""
        if self._nursery is not None and self._inbox is not None and not peer.begun:
            peer.begun = True
            self._nursery.start_soon(peer.run)

    def metrics_for(self, member: int) -> PeerMetrics:
        return self.metrics.setdefault(member, PeerMetrics())

    @property
    def links(self) -> dict[int, tuple[bool, int]]:
        """For each other member: whether it is connected, and how many messages wait for it."""
        return {id: (peer.up, peer.waiting) for id, peer in self._peers.items()}

    # The members.

    def follow(self, members: Sequence[MemberInfo], removed: Callable[[int], bool]) -> None:
        """Dial exactly these members from now on.

        Close incoming links of members for which `removed` is true, and those of other incarnations.
        """
        if self._inbox is not None:
            self._early_links_until = min(self._early_links_until, trio.current_time() + _handshake_s(self._config))
        self.members = members
        self._known = [KnownPeer(member.id, canonical(url)) for member in members for url in member.peer_urls]
        taken = {known.url for known in self._known}
        self._known += [listed for listed in self._listed if listed.url not in taken]
        others = {member.id: member.peer_urls for member in members if member.id != self._own}
        for gone in [id for id in self._peers if id not in others]:
            self._peers.pop(gone).retire()
        for id, urls in others.items():
            peer = self._peers.get(id)
            if peer is None:
                peer = self._peers[id] = Peer(self, id, urls)
                self._begin(peer)
            else:
                peer.urls = urls
        incarnations = {member.id: member.incarnation for member in members}
        for scope, greeting in self._accepted.items():
            recorded = incarnations.get(greeting.sender, 0)
            if removed(greeting.sender) or (recorded and greeting.incarnation not in (0, recorded)):
                scope.cancel()

    def send(self, to: int, message: Message | PeerRpc, *, urgent: bool = True) -> None:
        """Queue a message for the next `flush`. It is dropped if the peer is not connected or its queue is full.

        A message that is not urgent is sent with the next urgent one, after WAIT_S without any, or after WAIT_MAX_S.
        """
        peer = self._peers.get(to)
        if peer is None or not peer.put(message):
            return
        if urgent:
            self._unflushed[peer] = None
            return
        now = trio.current_time()
        if peer.due_at is None:
            peer.due_at_max = now + WAIT_MAX_S
        due_at = min(now + WAIT_S, peer.due_at_max)
        if due_at != peer.due_at:
            peer.due_at = due_at
            self._is_timer_stale = True

    async def _send_waiting(self) -> None:
        while True:
            with trio.CancelScope(deadline=self._next_due()) as self._timer:
                await trio.sleep_forever()
            now = trio.current_time()
            for peer in list(self._peers.values()):
                if peer.due_at is not None and peer.due_at <= now:
                    peer.flush()

    def _next_due(self) -> float:
        return min([peer.due_at for peer in self._peers.values() if peer.due_at is not None], default=inf)

    def flush(self) -> None:
        """Send the queued messages to each peer, immediately if the link allows it."""
        while self._unflushed:
            self._unflushed.popitem()[0].flush()
        if self._is_timer_stale:
            self._is_timer_stale, self._timer.deadline = False, self._next_due()

    # Links that this member dials.

    async def dial(self, url: str, greeting: Greeting) -> Link:
        """Dial a URL; return the link once it is accepted. Raises LinkError, RemovedError, OutdatedError."""
        link, response = await self._dial(url, greeting)
        if greeting.purpose is Purpose.MESSAGES and self._inbox is not None:
            reached, (_, last) = recorded_index(response), self._inbox.progress()
            if reached > last:
                reason = f"this member has lost log entries: {greeting.to:x} saw it apply {reached}, but it has {last}"
                self._inbox.log_lost(reason)
                with trio.CancelScope(shield=True):
                    await link.aclose()
                raise LinkError(reason)
        return link

    async def ask_roster(self, url: str) -> bytes:
        """Ask the member at `url` for its list of members, in order to join. Raises LinkError."""
        link, roster = await self._dial(url, Greeting(Purpose.MEMBERS, 0, 0, 0))
        with trio.CancelScope(shield=True):
            await link.aclose()
        return roster

    async def _dial(self, url: str, greeting: Greeting) -> tuple[Link, bytes]:
        link = await self._transport(url).dial(canonical(url), greeting.encode())
        try:
            with trio.move_on_after(_GREETING_S):
                response = accepted_data(link.remote, await link.receive())
                self.has_met_encrypted |= response.endswith(ENCRYPTED)
                return link, response
            raise LinkError(f"{url} did not respond to the greeting within {_GREETING_S:g} s")
        except BaseException:
            with trio.CancelScope(shield=True):
                await link.aclose()
            raise

    def _transport(self, url: str) -> Transport:
        """The transport for the URL's scheme. Opens one that only dials if no listener uses the scheme."""
        scheme = scheme_of(url)
        transport = self._transports.get(scheme)
        if transport is None:
            try:
                transport = _open_transport(self._config, self._plugins, self._log, scheme, (), self)
            except (ConfigError, PluginError, TransportError) as error:
                raise LinkError(f"{url} cannot be dialed: {error}") from error
            self._transports[scheme] = transport
            if self._nursery is not None:  # it also watches the links that it has dialed
                self._nursery.start_soon(transport.serve, self._welcome)
        return transport

    async def dial_member(self, member: int, purpose: Purpose) -> Link:
        """Try a member's URLs, one after the other. Raises RemovedError, OutdatedError, or the last LinkError."""
        peer = self._peers.get(member)
        if peer is None or not peer.urls:
            raise LinkError(f"member {member:x} has no known peer URL")
        failure: LinkError | None = None
        for url in peer.urls:
            try:
                return await self.dial(url, self.greeting(purpose, member))
            except LinkError as error:
                failure = error
        assert failure is not None
        raise failure

    async def dial_for_repair(self, member: int) -> tuple[Link, int]:
        """Like `dial_member`. Also returns the highest index that the member has seen this one apply."""
        failure = LinkError(f"member {member:x} has no known peer URL")
        for url in next((each.peer_urls for each in self.members if each.id == member), ()):
            try:
                link, response = await self._dial(url, self.greeting(Purpose.REPAIR, member))
            except LinkError as error:
                failure = error
            else:
                return link, recorded_index(response)
        raise failure

    def greeting(self, purpose: Purpose, to: int) -> Greeting:
        url = next((url for each in self.members if each.id == self._own for url in each.peer_urls), "")
        return Greeting(purpose, self._cluster, self._own, to, incarnation=self.incarnation, url=url)

    # Links that others dial.

    async def _welcome(self, link: Link) -> None:
        try:
            greeting = decode_greeting(link.greeting)
        except ValueError as error:
            raise LinkError(f"{link.remote}: {error}") from error
        if greeting.purpose is Purpose.JOIN:
            await self._welcome_newcomer(link)
            return
        inbox = self._inbox
        if inbox is None:
            if self.on_dialed is not None and greeting.sender:
                self.on_dialed(greeting)
                await link.send([bytes([GreetingResult.REFUSED]) + b"it has no data, and is waiting to join"])
            raise LinkError("this member is still starting")
        result, reason = inbox.check_sender(greeting, link.proved)
        if result is GreetingResult.REFUSED and self._is_too_early(link, greeting):
            raise LinkError("this member was still starting")  # a real member dials again; an impostor is refused then
        asked = result is GreetingResult.WELCOME and greeting.purpose is Purpose.MEMBERS
        peer = self._peers.get(greeting.sender)
        response = inbox.roster() + self._encryption_mark() if asked else reason.encode()
        if result is GreetingResult.WELCOME and greeting.purpose in _WITNESSED and peer is not None:
            response = peer.witness.record(greeting.incarnation)
        await link.send([bytes([result]) + response])
        if result is not GreetingResult.WELCOME:
            self._log_refusal(link.remote, greeting.sender, reason)
            raise LinkError(f"{link.remote}: {reason}")
        if asked:
            await link.receive()  # the other side closes after reading the response
            return
        if peer is not None:
            peer.nudge()
        is_stranger = peer is None or greeting.url not in peer.urls
        if is_stranger and link.proved is None and greeting.url and greeting.url not in self.stranger_urls:
            self.stranger_urls.append(greeting.url)
        with trio.CancelScope() as scope:
            self._accepted[scope] = greeting
            try:
                await self._listen(link, greeting, inbox)
            finally:
                del self._accepted[scope]

    def _is_too_early(self, link: Link, greeting: Greeting) -> bool:
        """Whether the transport may have compared the sender's proof with an incomplete list of members."""
        is_unproved = link.proved is not None and greeting.sender not in link.proved
        return is_unproved and greeting.cluster == self._cluster and trio.current_time() < self._early_links_until

    async def _welcome_newcomer(self, link: Link) -> None:
        if self.on_join is None:
            await link.send([bytes([GreetingResult.REFUSED]) + b"it does not run with --initial-cluster-state auto"])
            return
        await link.send([bytes([GreetingResult.WELCOME]) + self._encryption_mark()])
        await self.on_join(link)

    def _encryption_mark(self) -> bytes:
        return ENCRYPTED if self.is_encrypted else b""

    async def _listen(self, link: Link, greeting: Greeting, inbox: Inbox) -> None:
        if greeting.purpose is Purpose.SNAPSHOT:
            await inbox.receive_snapshot(link, greeting.sender)
            return
        if greeting.purpose is Purpose.REPAIR:
            await inbox.send_state(link, greeting.sender)
            return
        metrics = self.metrics_for(greeting.sender)
        ponger = Ponger(link, lambda: encode_report(self.incarnation, inbox.progress()[0]))
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ponger.run, self.timeout_s)
                while messages := await link.receive():
                    metrics.received_bytes += sum(map(len, messages))
                    inbox.with_turn(partial(self._deliver, messages, link, greeting, inbox))
                    await ponger.received(messages)
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            raise link_failure(group) from None

    def _deliver(self, messages: Sequence[bytes], link: Link, greeting: Greeting, inbox: Inbox) -> None:
        """Pass messages to the member. Raises LinkError for one that no correct member sends."""
        try:
            for data in messages:
                if data == PING:
                    continue
                message = inbox.decode(data)
                if message.sender != greeting.sender or message.to != self._own:
                    raise ProtocolError(f"this link received a message from {message.sender:x} to {message.to:x}")
                inbox.deliver(message)
        except LogLostError as error:
            inbox.log_lost(str(error))
        except LogDivergedError as error:
            inbox.diverged(str(error))
        except (ValueError, ProtocolError) as error:
            self.metrics_for(greeting.sender).receive_failures += 1
            self._log.warning("peer_misbehaved", remote=link.remote, peer=f"{greeting.sender:x}", reason=str(error))
            raise LinkError(f"{link.remote}: member {greeting.sender:x} sent an invalid message: {error}") from error

    def _log_refusal(self, remote: str, sender: int, reason: str) -> None:
        """Log a refusal. A refused member dials repeatedly, so the same one is logged once per REFUSAL_LOG_INTERVAL_S."""
        now, key = trio.current_time(), (sender, reason)
        if now - self._refusals.get(key, float("-inf")) < REFUSAL_LOG_INTERVAL_S:
            return
        if len(self._refusals) >= REFUSALS_KEPT_MAX:
            self._refusals.clear()
        self._refusals[key] = now
        self._log.warning("peer_refused", remote=remote, peer=f"{sender:x}", reason=reason)

    # Called by Peer.

    def came_up(self, peer: int, url: str) -> None:
        self._log.info("peer_connected", peer=f"{peer:x}", url=url)
        assert self._inbox is not None
        self._inbox.linked(peer, True)

    def went_down(self, peer: int) -> None:
        assert self._inbox is not None
        # A repair from an older state can drop a member and add it again. Its new link outlives the retired one.
        if peer not in self._peers or not self._peers[peer].up:
            self._inbox.linked(peer, False)

    def unreachable(self, peer: int, url: str, reason: str) -> None:
        self._log.warning("peer_unreachable", peer=f"{peer:x}", url=url, reason=reason)

    def removed(self, error: RemovedError) -> None:
        assert self._inbox is not None
        self._inbox.removed(str(error))

    def data_lost(self, error: DataLostError) -> None:
        assert self._inbox is not None
        self._inbox.data_lost(str(error))

    def outdated(self, error: OutdatedError) -> None:
        assert self._inbox is not None
        self._inbox.not_understood(str(error))


def _handshake_s(config: NodeConfig) -> float:
    return min(HANDSHAKE_S, max(1.0, 2 * config.election_timeout_s))


def _open_transport(
    config: NodeConfig,
    plugins: Plugins,
    log: Logger,
    scheme: str,
    urls: Sequence[str],
    peers: Peers,
) -> Transport:
    # The tcp plugin also handles Unix sockets, unless another plugin is named unix.
    is_free = scheme == UNIX and not any(point.name == UNIX for point in installed(TRANSPORT))
    try:
        plugin = plugins.transport(config.transports.get(scheme, "tcp" if is_free else scheme))
    except PluginError as error:
        raise ConfigError(
            f"peer URLs with the scheme {scheme}:// need a transport plugin of that name: {error}"
        ) from error
    options = make_options(plugin, config.plugin_options.get(f"transport.{plugin.name}", {}))
    return plugin.open(
        TransportOptions(
            listen_urls=urls,
            data_dir=config.data_dir,
            log=log,
            known=peers.known,
            page=peers.page,
            tls=config.peer_tls,
            handshake_s=_handshake_s(config),
            message_bytes_max=MESSAGE_BYTES_MAX,
            options=options,
            own_urls=[canonical(own) for own in config.initial_advertise_peer_urls if scheme_of(own) == scheme],
        )
    )
