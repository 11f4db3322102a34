"""A replica's authorizers: opens them, gives them threads, and closes them. The server's subclass adds its own kinds.

It also runs the metrics collectors of storage and auth plugins, and closes the latter.
"""

from __future__ import annotations

import inspect
import traceback
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import pairwise
from typing import Any, Final, Self, TypeVar

import trio

from trimaran.api.errors import Stopped
from trimaran.api.policy import Action, Decision, Principal, deny
from trimaran.hooks.loader import AUTHORIZER, PluginError, PluginKind, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.policy import AdmissionCheck, Authorizer, Observer, StoreView
from trimaran.member.access.agreement import DEFAULT_SUMMARY, Agreement
from trimaran.member.access.auth_port import AuthPort
from trimaran.member.access.authorization import AccessControl
from trimaran.member.access.authorizers import Chain, Link
from trimaran.member.access.callers import CallerResolver
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.metrics.family import Collect, Family, FamilyKind, Sample, checked_family, labelled, merged
from trimaran.runtime.access.store_view import MemberStoreView
from trimaran.runtime.base.config import RBAC, NodeConfig
from trimaran.runtime.base.system import SYSTEM

T = TypeVar("T", Authorizer, AdmissionCheck, Observer)

#: Threads of one authorizer or admission check, and the calls that may run on them or wait for them.
THREADS: Final = 8
CALLS_MAX: Final = 10_000
#: The shortest time between two log lines about failures of one plugin, and the time that `on_close` jobs get.
_LOG_INTERVAL_S: Final = 1.0
_CLOSE_S: Final = 5.0
_TIMEOUT_STEPS: Final = 4

#: Runs work from outside a turn, and then the turn.
Arrive = Callable[[Callable[[], None]], None]


class Policies:
    """Implements member.access.port.PolicyPort."""

    def __init__(self, log: Logger) -> None:
        self.log = log
        self.system = SYSTEM.get()
        self.store = MemberStoreView()
        self.summary = DEFAULT_SUMMARY
        #: The digest of each plugin's rules, if it reports one.
        self.rules: dict[str, str] = {}
        self.periodic: list[tuple[str, float, Callable[[], None]]] = []
        self.closers: list[tuple[str, Callable[[], None]]] = []
        self.collectors: list[tuple[str, Collect]] = []
        self._token = trio.lowlevel.current_trio_token()
        self._links: list[Link] = []
        self.enforces = self._needs_credentials = False
        self._chain: Chain | None = None
        self._agreements: list[Agreement] = []
        self._run_outside_turn: Arrive = lambda work: work()
        self._nursery: trio.Nursery | None = None
        self._limiters: defaultdict[str, trio.CapacityLimiter] = defaultdict(partial(trio.CapacityLimiter, THREADS))
        self._calls: Counter[str] = Counter()
        self._failures: Counter[str] = Counter()
        self._logged_at: dict[str, float] = {}

    @asynccontextmanager
    async def opened(self, config: NodeConfig, plugins: Plugins) -> AsyncIterator[Self]:
        """Open the configured plugins for the block. Raises PluginError."""
        try:
            self._open(config, plugins)
            yield self
        finally:
            with trio.CancelScope(shield=True):
                await self._close()

    def _open(self, config: NodeConfig, plugins: Plugins) -> None:
        self._needs_credentials = config.client_tls.client_cert_optional
        self.enforces = self._needs_credentials or list(config.authorization) != [RBAC]
        try:
            for each in self._opened(config, plugins, AUTHORIZER, config.authorization, Authorizer):
                self._links.append(Link(*each))  # one at a time, for the context of the next
        except PluginError as error:
            if self.enforces:
                raise
            self.log.debug("rbac_missing", reason=str(error))  # only `can-i` needs it
        for before, link in pairwise(self._links):
            if before.stored_roles:
                reason = f"{link.name} comes after {before.name}, so it cannot deny what the stored roles allow"
                self.log.warning(
                    "authorizer_cannot_deny", reason=reason, next_step=f"if it should, list {link.name} first"
                )
        self._summarize()

    def _summarize(self, checks: Sequence[str] = (), observers: Sequence[str] = ()) -> None:
        """Members compare this text, so its form is part of the protocol."""
        chain = ",".join(link.name for link in self._links) if self.enforces else RBAC
        self.summary = f"authorization={chain} admission={','.join(checks)} observers={','.join(observers)}"

    def _opened(
        self, config: NodeConfig, plugins: Plugins, kind: PluginKind, wanted: Sequence[Any], settings: type[T]
    ) -> Iterator[tuple[str, T]]:
        for each in wanted:
            name, given = "", each
            if isinstance(each, (str, kind.declaration)):
                plugin: Any = plugins.load(kind, each) if isinstance(each, str) else each
                name = plugin.name
                options = make_options(plugin, config.plugin_options.get(f"{kind.name}.{name}", {}))
                follows_stored_roles = kind is AUTHORIZER and any(link.stored_roles for link in self._links)
                try:
                    given = plugin.open(_Context(self, name, options, follows_stored_roles=follows_stored_roles))
                except Exception as error:
                    raise PluginError(f"{kind.name} plugin {name!r} cannot be opened: {error}") from error
            result = given if isinstance(given, settings) else settings(given)
            function = getattr(result, next(iter(settings.__dataclass_fields__)))
            if not callable(function) or _is_deferred(function) or _is_deferred(type(function).__call__):
                raise PluginError(
                    f"{kind.name} {name or each!r}: expected a plain (not async) function or an {settings.__name__}"
                )
            _check_arguments(kind, function)
            yield name or getattr(function, "__name__", type(function).__name__), result

    def control_access(self, member: Member, auth: AuthPort, arrive: Arrive) -> AccessControl:
        """Attach the plugins to their member. Call this once."""
        self.store.member, self._run_outside_turn = member, arrive
        callers = CallerResolver(member, auth, self.system.monotonic)
        links = self._links
        if self._needs_credentials:
            links = [Link("client-cert-optional", Authorizer(_deny_anonymous, inline=True)), *links]
        self._chain = Chain(member, callers, self, links, enforces=self.enforces)
        self._agreements = [
            Agreement(member, PeerMethod.POLICY, lambda: self.summary),
            Agreement(member, PeerMethod.POLICY_RULES, self._rules_summary),
        ]
        return AccessControl(member, callers, self._chain, needs_credentials=self._needs_credentials)

    def _rules_summary(self) -> str:
        return "rules=" + ",".join(f"{plugin}:{digest}" for plugin, digest in sorted(self.rules.items()))

    def compare(self) -> None:
        """Start comparing the plugins and their rules with the leader's."""
        for agreement in self._agreements:
            agreement.compare()

    def _arrive(self, work: Callable[[], None]) -> None:
        """Run `work`, and force a turn: it sends the responses, even if the member itself has nothing to do."""

        def with_turn() -> None:
            work()
            if self.store.member is not None:
                self.store.member.host.wake()

        self._run_outside_turn(with_turn)

    def serve(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        for each in self.periodic:
            nursery.start_soon(self._repeat, *each)

    async def _close(self) -> None:
        for name, job in reversed(self.closers):
            if isinstance(error := await self._on_thread(job, _CLOSE_S, None), BaseException):
                self.failed(name, error)

    # The port.

    def run(self, plugin: str, job: Callable[[], Any], timeout_s: float, done: Callable[[Any], None]) -> None:
        member = self.store.member
        if member is not None and member.stopped is not None:
            done(member.stopped)
        elif self._nursery is None:
            done(RuntimeError("the member is not running"))
        elif self._calls[plugin] >= CALLS_MAX:
            done(RuntimeError(f"{CALLS_MAX} calls are waiting for it"))
        else:
            self._calls[plugin] += 1
            self._nursery.start_soon(self._run, plugin, job, timeout_s, done)

    async def _run(self, plugin: str, job: Callable[[], Any], timeout_s: float, done: Callable[[Any], None]) -> None:
        result = await self._on_thread(job, timeout_s, self._limiters[plugin])
        self._calls[plugin] -= 1
        self._arrive(partial(done, result))

    async def _repeat(self, plugin: str, seconds: float, job: Callable[[], None]) -> None:
        limiter = trio.CapacityLimiter(1)
        while True:
            await trio.sleep(seconds)
            if isinstance(error := await self._on_thread(job, float("inf"), limiter), BaseException):
                self.failed(plugin, error)

    async def _on_thread(self, job: Callable[[], Any], timeout_s: float, limiter: trio.CapacityLimiter | None) -> Any:
        """The result or the exception. A thread that has timed out keeps its slot in the limiter until it returns."""

        def guarded() -> Any:
            try:
                return job()
            except KeyboardInterrupt as error:  # on a thread, only the plugin can have raised it
                return RuntimeError(repr(error))
            except BaseException as error:
                return error

        result: Any = TimeoutError(f"no result within {timeout_s:g} s")
        async with trio.open_nursery() as waiting:
            waiting.start_soon(_cancel_after, waiting.cancel_scope, timeout_s)
            result = await self.system.run_on_thread(guarded, limiter)
            waiting.cancel_scope.cancel()
        return result

    def failed(self, plugin: str, error: BaseException) -> None:
        if isinstance(error, KeyboardInterrupt):  # Ctrl-C during an inline function is not the plugin's failure
            raise error
        if isinstance(error, Stopped) and self.store.member is not None and self.store.member.stopped is not None:
            return  # the plugin was not called
        self._failures[plugin] += 1
        now = self.system.monotonic()
        if now - self._logged_at.get(plugin, float("-inf")) >= _LOG_INTERVAL_S:
            self._logged_at[plugin] = now
            cause = "".join(traceback.format_exception(error)).strip()
            self.log.error("policy_plugin_failed", plugin=plugin, failures=self._failures[plugin], error=cause)

    def rules_changed(self, plugin: str, switch: Callable[[], None] | None) -> None:
        def change() -> None:
            try:
                if switch is not None:
                    switch()
            except BaseException as error:
                self.failed(plugin, error)
            if self._chain is not None:
                self._chain.rules_changed()

        with suppress(trio.RunFinishedError):  # the member has stopped
            self._token.run_sync_soon(lambda: self._arrive(change))

    def metrics(self, others: Iterable[tuple[str, Collect]] = ()) -> Iterator[Family]:
        yield from self._counters()
        if self.rules:
            samples = [Sample(each, 1) for each in sorted(self.rules.items())]
            text = "The digest of each plugin's rules. It should be the same on all members."
            yield Family("trimaran_policy_rules_info", FamilyKind.GAUGE, text, ("plugin", "digest"), samples)
        families: list[Family] = []
        for plugin, collect in (*self.collectors, *others):
            try:
                families += [checked_family(family) for family in collect()]
            except BaseException as error:
                self.failed(plugin, error)
        yield from merged(families)  # a plugin is opened once for each of its parts

    def _counters(self) -> Iterator[Family]:
        return self._failure_counts([])

    def _failure_counts(self, checks: Sequence[str]) -> Iterator[Family]:
        if self.enforces or checks or self._failures:
            failures = dict.fromkeys([*(link.name for link in self._links), *checks], 0) | self._failures
            text = "Times that a plugin raised, timed out or returned an invalid result."
            yield labelled(FamilyKind.COUNTER, "trimaran_policy_plugin_failures_total", text, "plugin", failures)


def _deny_anonymous(principal: Principal, _action: Action) -> Decision | None:
    """With client-cert-optional, the TLS handshake admits anyone, so this denies anonymous callers before any rule applies."""
    return deny("the caller has neither a certificate nor a token") if principal.method == "none" else None


def _check_arguments(kind: PluginKind, function: Callable[..., Any]) -> None:
    wanted = {"authorizer": ("principal", "action"), "admission": ("request",), "observer": ("events",)}[kind.name]
    try:
        inspect.signature(function).bind(*wanted)
    except TypeError as error:
        raise PluginError(f"{kind.name} {function!r} must take ({', '.join(wanted)}): {error}") from error
    except ValueError:
        return  # some built-in functions have no signature


def _is_deferred(function: Any) -> bool:
    """Whether calling it would not run it."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return any(is_kind(function) for is_kind in kinds)


async def _cancel_after(scope: trio.CancelScope, timeout_s: float) -> None:
    """Cancel `scope` after the timeout. Sleeps in steps, so a process pause costs the plugin only one step."""
    for _ in range(_TIMEOUT_STEPS):
        await trio.sleep(timeout_s / _TIMEOUT_STEPS)
    scope.cancel()


class _Context:
    """Implements hooks.policy.PolicyContext."""

    def __init__(self, policies: Policies, name: str, options: Any, *, follows_stored_roles: bool) -> None:
        self.options = options
        self.follows_stored_roles = follows_stored_roles
        self.now = policies.system.monotonic
        self.log = policies.log
        self.store: StoreView = policies.store
        self._policies = policies
        self._name = name

    def rules_changed(self, switch: Callable[[], None] | None = None) -> None:
        self._policies.rules_changed(self._name, switch)

    def report_rules(self, digest: str) -> None:
        self._policies.rules[self._name] = str(digest)

    def every(self, seconds: float, job: Callable[[], None]) -> None:
        if not seconds > 0:
            raise ValueError(f"the interval must be positive, not {seconds}")
        self._policies.periodic.append((self._name, seconds, job))

    def on_close(self, job: Callable[[], None]) -> None:
        self._policies.closers.append((self._name, job))

    def add_metrics(self, collect: Collect) -> None:
        self._policies.collectors.append((self._name, collect))
