"""The contract tests for authorizers, admission checks and observers, as pytest classes to subclass.

    class TestMine(AuthorizerContract):
        def open(self, folder: Path) -> PolicyExample:
            return PolicyExample(trimaran_authorizer(), {"prefix": "/teams/"}, allowed=[...], denied=[...])

Source: the docstrings in hooks/policy.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from trimaran.api.keyrange import KeyRange
from trimaran.hooks import policy as interface
from trimaran.hooks.loader import PluginError, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.policy import (
    Action,
    AdmissionCheck,
    AdmissionPlugin,
    Authorizer,
    AuthorizerPlugin,
    Event,
    Family,
    Observer,
    ObserverPlugin,
    Outcome,
    PolicyContext,
    Principal,
    Put,
    Request,
    StoreView,
    Verb,
    checked_admission,
    checked_opinion,
)
from trimaran_testing.policy_names import Impostor, in_other_case, with_injections
from trimaran_testing.promises import equal, fail, promised, short
from trimaran_testing.recording import KeptLog

_PUT: Final = "/etcdserverpb.KV/Put"
_NAMES: Final = ("", "root", "a/b", "*", "..", 'quo"te\\\n', "名前", "n" * 1024, "o'brien")
_KEYS: Final = (b"\0", b"/", b"\xff\xfe", b"a\nb", b"k" * 100_000)
_VALUES: Final = (None, b"", b"\xff\xfe", b"{", b"null", b"[" * 100_000)
_PRINCIPALS: Final = (
    Principal(),
    Principal(method="embedded", address="in-process"),
    *(Principal(name, frozenset(_NAMES), "token", "[2001:db8::1]:40000") for name in _NAMES[1:]),
)
_STRANGER: Final = Principal("stranger", frozenset({"strangers"}), "token", "192.0.2.1:40000")
#: Admin calls that give their caller all keys.
_REVEALING: Final = tuple(
    f"/etcdserverpb.{rpc}" for rpc in ("Maintenance/Snapshot", "Auth/UserGrantRole", "Cluster/MemberAdd")
)
#: How often a member authorizes watches again without being told to, unless all its authorizers are inline.
_RECHECK_S: Final = 10.0
#: How long a plugin's own thread may take to notice a change of its rules.
_NOTICE_S: Final = 5.0
#: Built-in functions that wait for a disk, a network or a clock.
_WAITING: Final = frozenset(
    {"open", "stat", "sleep", "connect", "getaddrinfo", "recv", "recv_into", "poll", "select", "fork_exec"}
)


class PolicyExample(NamedTuple):
    """A plugin, its options as in its table of the configuration, and what it should do with them.

    `allowed` and `denied` are pairs of a Principal and an Action for an authorizer (no opinion counts as denied), and
    Requests for an admission check (a Delay counts as denied). `refused` are invalid options.

    The other fields are for authorizers. `revoke` changes the rules at their source, such as a file or a database, so
    that the first case of `allowed` is denied. Without it, changes of rules are not tested. `ignores_case` declares
    that names which differ only in case are meant to be the same user or group.
    """

    plugin: AuthorizerPlugin | AdmissionPlugin | ObserverPlugin
    options: Mapping[str, Any] = MappingProxyType({})
    allowed: Sequence[Any] = ()
    denied: Sequence[Any] = ()
    refused: Sequence[Mapping[str, Any]] = ()
    revoke: Callable[[], object] | None = None
    ignores_case: bool = False


def put_request(key: bytes, value: bytes | None, user: str = "alice") -> Request:
    """The Request of a Put, for `allowed` and `denied`."""
    principal = Principal(user, method="token", address="192.0.2.1:40000")
    return Request(principal, _PUT, [Action(Verb.WRITE, _PUT, key)], [Put(key, value)], is_write=True)


class _EmptyStore:
    auth_enabled = False

    def count(self, key: bytes, range_end: bytes = b"") -> int:  # noqa: ARG002
        return 0

    def has_lease(self, lease: int) -> bool:  # noqa: ARG002
        return False

    def allows(self, user: str, action: Action) -> bool:  # noqa: ARG002
        return False

    def roles_of(self, user: str) -> Sequence[str] | None:  # noqa: ARG002
        return None

    def ranges_of(self, role: str, *, write: bool) -> Sequence[KeyRange]:  # noqa: ARG002
        return ()

    def permits(self, user: str, key: bytes, range_end: bytes, *, write: bool) -> bool:  # noqa: ARG002
        return False


class _Context:
    """The context of a member with an empty store. Periodic jobs run only in `let_time_pass`."""

    def __init__(self, options: Any, closing: ExitStack) -> None:
        self.options = options
        self.log: Logger = KeptLog()
        self.store: StoreView = _EmptyStore()
        self.follows_stored_roles = False
        self.changed = threading.Event()
        self._closing = closing
        self._jobs: list[tuple[float, Callable[[], None]]] = []
        self._skipped_s = 0.0

    def now(self) -> float:
        return time.monotonic() + self._skipped_s

    def let_time_pass(self) -> None:
        """Three rounds of all jobs, since a job may wait until it has seen the same change twice."""
        for _ in range(3):
            self._skipped_s += max([_RECHECK_S, *(seconds for seconds, _ in self._jobs)])
            for _, job in self._jobs:
                job()

    def rules_changed(self, switch: Callable[[], None] | None = None) -> None:
        if switch is not None:
            switch()
        self.changed.set()

    def every(self, seconds: float, job: Callable[[], None]) -> None:
        self._jobs.append((seconds, job))

    def report_rules(self, digest: str) -> None: ...
    def add_metrics(self, collect: Callable[[], Iterable[Family]]) -> None: ...

    def on_close(self, job: Callable[[], None]) -> None:
        self._closing.callback(job)


@contextmanager
def _opened(example: PolicyExample, settings: type[Any], options: Mapping[str, Any] | None = None) -> Iterator[Any]:
    with ExitStack() as closing:
        values = make_options(example.plugin, example.options if options is None else options)
        yield _open(example, settings, _Context(values, closing))


def _open(example: PolicyExample, settings: type[Any], context: _Context) -> Any:
    given = example.plugin.open(context)
    return given if isinstance(given, settings) else settings(given)


def _waits_in(work: Callable[[], object]) -> set[str]:
    called: set[str] = set()
    before = sys.getprofile()
    sys.setprofile(lambda _frame, event, function: called.add(function.__name__) if event == "c_call" else None)
    try:
        work()
    finally:
        sys.setprofile(before)
    return called & _WAITING


class _PolicyContract(ABC):
    _settings: type[Any]

    @abstractmethod
    def open(self, folder: Path) -> PolicyExample:
        """The plugin to test. `folder` is empty, for its files."""

    @promised(interface, "An exception from `open` aborts startup, and its message is reported.")
    def test_invalid_options_stop_the_start(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        for options in example.refused:
            try:
                with _opened(example, self._settings, options):
                    pass
            except (PluginError, ValueError, OSError):
                continue
            fail(f"it opens with the options {short(options)}")


class _DecidingContract(_PolicyContract):
    @abstractmethod
    def _allows(self, opened: Any, case: Any) -> bool: ...

    @abstractmethod
    def _unusual(self, example: PolicyExample) -> Iterator[Any]: ...

    @promised(interface, "The request is allowed if all its actions are.")
    def test_examples_are_decided_as_declared(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        if not example.allowed or not example.denied:
            fail("the example needs at least one case in `allowed` and one in `denied`")
        with _opened(example, self._settings) as opened:
            for expected, cases in ((True, example.allowed), (False, example.denied)):
                for case in cases:
                    equal(self._allows(opened, case), expected, f"whether it allows {short(case)}")

    @promised(interface, "raises, times out or returns a value of the wrong type, the request is denied")
    def test_unusual_names_keys_and_values_get_a_valid_result(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        with _opened(example, self._settings) as opened:
            for case in self._unusual(example):
                try:
                    self._allows(opened, case)
                except Exception as error:
                    raise AssertionError(f"{error!r} for {short(case)}") from error

    @promised(Authorizer, "it must not do I/O or wait")
    def test_inline_function_does_not_wait(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        with _opened(example, self._settings) as opened:
            cases = [*example.allowed, *example.denied] if opened.inline else []
            if waits := _waits_in(lambda: [self._allows(opened, case) for case in cases]):
                fail(f"it is inline, but calls {', '.join(sorted(waits))}")

    @promised(Authorizer, "By default the function runs on several threads")
    def test_threads_get_the_same_results(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        with _opened(example, self._settings) as opened, ThreadPoolExecutor(8) as pool:
            cases = [] if opened.inline else [*example.allowed, *example.denied]
            alone = [self._allows(opened, case) for case in cases]
            equal(list(pool.map(lambda case: self._allows(opened, case), cases * 20)), alone * 20, "the results")


class AuthorizerContract(_DecidingContract):
    _settings = Authorizer

    def _allows(self, opened: Authorizer, case: tuple[Principal, Action]) -> bool:
        opinion = checked_opinion(opened.authorize(*case))
        return opinion is not None and opinion.allowed

    def _unusual(self, example: PolicyExample) -> Iterator[tuple[Principal, Action]]:
        for principal in (*_PRINCIPALS, *(principal for principal, _ in example.allowed)):
            yield from ((principal, Action(verb, "/example.Service/Method")) for verb in (Verb.CALL, Verb.ADMIN))
            for verb in (Verb.READ, Verb.WRITE, Verb.WATCH):
                yield from ((principal, Action(verb, _PUT, key, end)) for key in _KEYS for end in (b"", *_KEYS[:3]))

    @promised(Action, "A range that starts under a prefix may end outside it")
    def test_range_with_a_denied_key_is_not_allowed(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        with _opened(example, Authorizer) as opened:
            for principal, allowed in example.allowed:
                for key in {*_KEYS[:3], *(action.key for _, action in example.denied if action.key)}:
                    outside = allowed._replace(key=key, range_end=b"")
                    if allowed.key and not self._allows(opened, (principal, outside)):
                        both = allowed._replace(key=min(allowed.key, key), range_end=max(allowed.key, key) + b"\0")
                        if self._allows(opened, (principal, both)):
                            fail(f"it allows {short(both)}, but not {short(key)}, which is in that range")

    @promised(interface, "An action about which no authorizer has an opinion is denied.")
    def test_caller_who_is_denied_a_key_gets_no_admin_rights(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        admins = {principal for principal, action in example.allowed if action.verb is Verb.ADMIN}
        with _opened(example, Authorizer) as opened:
            for principal in (each for each in _callers(example) if each not in admins):
                keyed = (action for _, action in example.denied if action.key)
                denied = next((action for action in keyed if not self._allows(opened, (principal, action))), None)
                for rpc in _REVEALING if denied else ():
                    if self._allows(opened, (principal, Action(Verb.ADMIN, rpc))):
                        fail(
                            f"it denies {short(denied)} to {short(principal)}, but allows {rpc}, which reveals all "
                            "keys. If this caller is an administrator, add an ADMIN action for it to `allowed`"
                        )

    @promised(Action, "One thing that a request needs permission for.")
    def test_key_that_cannot_be_read_cannot_be_watched(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        outside = [(b"\0", b"\0"), *((key, b"") for key in _KEYS[:3])]
        denied = [(action.key, action.range_end) for _, action in example.denied if action.key]
        with _opened(example, Authorizer) as opened:
            for principal in _callers(example):
                declared = [
                    (action.key, action.range_end)
                    for each, action in example.allowed
                    if each == principal and action.verb is Verb.WATCH
                ]
                only_watches = any(self._only_watches(opened, principal, *keys) for keys in declared)
                for keys in outside if only_watches else outside + denied:
                    if keys not in declared and self._only_watches(opened, principal, *keys):
                        fail(
                            f"it lets {short(principal)} watch {short(KeyRange(*keys))}, but not read it. "
                            "If that is intended, add this WATCH action to `allowed`"
                        )

    def _only_watches(self, opened: Authorizer, principal: Principal, key: bytes, range_end: bytes) -> bool:
        watch = Action(Verb.WATCH, "/etcdserverpb.Watch/Watch", key, range_end)
        read = Action(Verb.READ, "/etcdserverpb.KV/Range", key, range_end)
        return self._allows(opened, (principal, watch)) and not self._allows(opened, (principal, read))

    @promised(Principal, "The caller.")
    def test_name_is_not_pasted_into_a_query(self, tmp_path: Path) -> None:
        self._check_impostors(self.open(tmp_path), with_injections, "pass names to a query as parameters")

    @promised(Principal, "The caller.")
    def test_name_in_another_case_is_another_caller(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        if not example.ignores_case:
            self._check_impostors(example, in_other_case, "compare names exactly, or set `ignores_case`")

    def _check_impostors(
        self, example: PolicyExample, impostors: Callable[[Principal], Iterator[Impostor]], advice: str
    ) -> None:
        with _opened(example, Authorizer) as opened:
            for principal, action in example.allowed:
                for impostor, control in impostors(principal):
                    accepted = (impostor, action) not in example.allowed and self._allows(opened, (impostor, action))
                    if accepted and not self._allows(opened, (control, action)):
                        fail(f"it takes {short(impostor)} for {short(principal)} in {short(action)}: {advice}")

    @promised(PolicyContext.rules_changed, "Drop cached decisions and authorize open watches again.")
    def test_change_of_rules_takes_effect_and_is_signalled(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        if example.revoke is None:
            return
        with ExitStack() as closing:
            context = _Context(make_options(example.plugin, example.options), closing)
            opened, case = _open(example, Authorizer, context), example.allowed[0]
            equal(self._allows(opened, case), True, f"whether it allows {short(case)} before `revoke`")
            context.changed.clear()
            example.revoke()
            context.let_time_pass()
            needs_signal = opened.inline or opened.cache_s > _RECHECK_S
            if needs_signal or self._allows(opened, case):
                context.changed.wait(_NOTICE_S)
            if needs_signal and not context.changed.is_set():
                fail("it does not call context.rules_changed after `revoke`, so watches and cached decisions stay")
            equal(self._allows(opened, case), False, f"whether it allows {short(case)} after `revoke`")


def _callers(example: PolicyExample) -> list[Principal]:
    """Those of the example, an unknown user and an anonymous caller."""
    listed = [principal for principal, _ in (*example.allowed, *example.denied)]
    return list(dict.fromkeys([*listed, _STRANGER, Principal()]))


class AdmissionContract(_DecidingContract):
    _settings = AdmissionCheck

    def _allows(self, opened: AdmissionCheck, case: Request) -> bool:
        if any(isinstance(prefix, str) for prefix in opened.prefixes or ()):
            fail(f"`prefixes` must be bytes, not text: {opened.prefixes!r}")
        accepted = checked_admission("", opened.admit(case)) is None  # neither an error nor a Delay
        if accepted and opened.finished is not None:
            opened.finished(case)
        return accepted

    def _unusual(self, example: PolicyExample) -> Iterator[Request]:
        return _unusual_requests([put.key for request in example.denied for put in request.puts])

    @promised(Request, "For a transaction, it covers both branches and everything nested in them.")
    def test_rejected_put_is_also_rejected_behind_another(self, tmp_path: Path) -> None:
        example = self.open(tmp_path)
        with _opened(example, AdmissionCheck) as opened:
            for good in example.allowed:
                for bad in example.denied:
                    both = bad._replace(
                        rpc="/etcdserverpb.KV/Txn", actions=[*good.actions, *bad.actions], puts=[*good.puts, *bad.puts]
                    )
                    if bad.puts and self._allows(opened, both):
                        fail(f"it accepts a transaction with {short(both.puts)}")


class ObserverContract(_PolicyContract):
    _settings = Observer

    @promised(Observer, "If it falls behind or raises, events are dropped and counted.")
    def test_every_kind_of_event_is_taken(self, tmp_path: Path) -> None:
        requests = [*_unusual_requests([]), Request(Principal(), "/example.Service/Method")]
        details = {"name": _NAMES[5], "peerURLs": ["http://192.0.2.1:2380"]}
        requests.append(Request(_PRINCIPALS[2], "/etcdserverpb.Auth/UserAdd", details=details, is_write=True))
        with _opened(self.open(tmp_path), Observer) as opened:
            for outcome in Outcome:
                events = [Event(1.8e9, request, outcome, 7, _NAMES[5]) for request in requests]
                prepared = events if opened.prepare is None else map(opened.prepare, events)
                opened.record(tuple(each for each in prepared if each is not None))


def _unusual_requests(keys: Sequence[bytes]) -> Iterator[Request]:
    yield from (put_request(key, value) for key in (*keys, *_KEYS) for value in _VALUES)
    yield from (put_request(b"k", b"v")._replace(principal=principal) for principal in _PRINCIPALS)
    rpc = "/etcdserverpb.KV/DeleteRange"
    for key in (*keys, *_KEYS):
        actions, deletes = [Action(Verb.WRITE, rpc, key, b"\0")], [KeyRange(key, b"\0")]
        yield Request(_PRINCIPALS[2], rpc, actions, deletes=deletes, is_write=True)
