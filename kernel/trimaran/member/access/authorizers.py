"""Asks the authorizers, in order, about the actions of a request. Anything but an opinion that allows is a denial."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from trimaran.api.policy import Action, Authorizer, Decision, Principal
from trimaran.member.access.callers import CallerResolver
from trimaran.member.access.port import PolicyPort
from trimaran.member.access.results import checked_opinion
from trimaran.member.member import Member

#: Cached opinions of one authorizer; the cache is emptied when it is full. Long keys are not cached.
CACHED_MAX: Final = 10_000
_CACHED_KEY_BYTES_MAX: Final = 1024
#: How often a decision is started again because the rules changed while a thread worked on it.
_RESTARTS_MAX: Final = 3


class Verdict:
    """The chain's result. `plugin` decided the last action, or denied one; it is empty if no authorizer had an opinion.

    `by_roles`: the store's roles allowed some action. `by_others`: another authorizer did.
    """

    def __init__(self) -> None:
        self.allowed = False
        self.plugin = ""
        self.reason = "no authorizer has an opinion"
        self.failed = False
        self.by_roles = False
        self.by_others = False

    def take(self, link: Link, opinion: Decision) -> bool:
        """Record an opinion about one action. Returns whether it allows that."""
        self.plugin, self.reason = link.name, opinion.reason
        if opinion.allowed and link.stored_roles:
            self.by_roles = True
        elif opinion.allowed:
            self.by_others = True
        return opinion.allowed


class Link:
    """One authorizer of the chain, with its cache."""

    def __init__(self, name: str, settings: Authorizer) -> None:
        self.name = name
        self.authorize = settings.authorize
        self.inline = bool(settings.inline)
        self.stored_roles = bool(settings.stored_roles)
        self.timeout_s = float(settings.timeout_s)
        self.cache_s = float(settings.cache_s)
        self.cache: dict[tuple[Principal, Action], tuple[float, Decision | None]] = {}

    def opinion(self, principal: Principal, action: Action) -> Decision | None:
        """Raises what the plugin raises, and TypeError for an invalid result."""
        return checked_opinion(self.authorize(principal, action))

    def ask(self, principal: Principal, actions: Sequence[Action]) -> list[Decision | None]:
        """The opinions up to the first denial."""
        opinions: list[Decision | None] = []
        for action in actions:
            opinion = self.opinion(principal, action)
            opinions.append(opinion)
            if opinion is not None and not opinion[0]:
                break
        return opinions

    def cached(self, principal: Principal, actions: Sequence[Action], now: float) -> list[Decision | None] | None:
        opinions: list[Decision | None] = []
        for action in actions:
            found = self.cache.get((principal, action))
            if found is None or found[0] <= now:
                return None
            opinions.append(found[1])
        return opinions

    def remember(
        self, principal: Principal, actions: Sequence[Action], opinions: list[Decision | None], asked_at: float
    ) -> None:
        for action, opinion in zip(actions, opinions, strict=False):
            if self.cache_s > 0 and len(action.key) + len(action.range_end) <= _CACHED_KEY_BYTES_MAX:
                if len(self.cache) >= CACHED_MAX:
                    self.cache.clear()
                self.cache[principal, action] = (asked_at + self.cache_s, opinion)


class Chain:
    """`enforces`: it has other authorizers than the stored roles, so it checks every request."""

    def __init__(
        self, member: Member, callers: CallerResolver, port: PolicyPort, links: list[Link], *, enforces: bool
    ) -> None:
        self.callers = callers
        self.enforces = enforces
        self.member = member
        self.port = port
        self.links = links
        self.uses_roles = any(link.stored_roles for link in links)
        #: Increases when a plugin's rules change.
        self.changes = 0
        self.uses_threads = not all(link.inline for link in links)

    def decide(self, principal: Principal, actions: Sequence[Action], done: Callable[[Verdict], None]) -> None:
        """Calls `done` immediately, unless an authorizer has to be asked on a thread."""
        if self.uses_threads:
            _Deciding(self, principal, actions, done, 0).advance()
        else:
            done(self.decide_inline(principal, actions))

    def decide_inline(self, principal: Principal, actions: Sequence[Action]) -> Verdict:
        """For a chain that uses no threads."""
        if len(actions) != 1:
            verdicts: list[Verdict] = []
            _Deciding(self, principal, actions, verdicts.append, 0).advance()
            return verdicts[0]
        action, verdict = actions[0], Verdict()  # the usual case, without the lists of `_Deciding`
        activity = self.member.activity
        for link in self.links:
            began = activity.stopwatch()
            try:
                opinion = link.opinion(principal, action)
            except BaseException as error:
                return self.failure(link, error)
            activity.plugin_called(link.name, began, True)
            if opinion is not None:
                verdict.allowed = verdict.take(link, opinion)
                break
        return verdict

    def failure(self, link: Link, error: BaseException) -> Verdict:
        self.port.failed(link.name, error)
        verdict = Verdict()
        verdict.plugin, verdict.reason, verdict.failed = link.name, "the authorizer failed; see the member's log", True
        return verdict

    @property
    def generation(self) -> int:
        """Increases whenever the chain may decide differently."""
        return self.callers.generation if self.uses_roles else self.changes

    def rules_changed(self) -> None:
        self.changes += 1
        for link in self.links:
            link.cache.clear()
        self.callers.notify()


class _Deciding:
    """One decision in progress."""

    def __init__(
        self,
        chain: Chain,
        principal: Principal,
        actions: Sequence[Action],
        done: Callable[[Verdict], None],
        restarts: int,
    ) -> None:
        self._chain = chain
        self._principal = principal
        self._actions = actions
        self._undecided = actions
        self._done = done
        self._restarts = restarts
        self._changes = chain.changes
        self._generation = chain.generation
        self._position = 0
        self._verdict = Verdict()

    def advance(self) -> None:
        chain = self._chain
        while self._position < len(chain.links):
            link = chain.links[self._position]
            self._position += 1
            began = chain.member.activity.stopwatch()
            if link.inline:
                try:
                    opinions: list[Decision | None] | None = link.ask(self._principal, self._undecided)
                except BaseException as error:
                    self._fail(link, error)
                    return
                chain.member.activity.plugin_called(link.name, began, True)
            else:
                opinions = link.cached(self._principal, self._undecided, chain.member.host.now())
            if opinions is None:
                job = partial(link.ask, self._principal, self._undecided)
                answered = partial(self._answered, link, chain.member.host.now(), began)
                chain.port.run(link.name, job, link.timeout_s, answered)
                return
            if self._settled_by(link, opinions):
                return
        self._done(Verdict())

    def _answered(self, link: Link, asked_at: float, began: float, result: Any) -> None:
        self._chain.member.activity.plugin_called(link.name, began, False)
        if isinstance(result, BaseException):
            self._fail(link, result)
        elif not self._is_outdated():
            link.remember(self._principal, self._undecided, result, asked_at)
            if not self._settled_by(link, result):
                self.advance()
        elif self._restarts < _RESTARTS_MAX:
            _Deciding(self._chain, self._principal, self._actions, self._done, self._restarts + 1).advance()
        else:
            self._fail(link, RuntimeError("the rules change faster than it decides"))

    def _is_outdated(self) -> bool:
        chain = self._chain
        return self._changes != chain.changes or (self._verdict.by_roles and self._generation != chain.generation)

    def _settled_by(self, link: Link, opinions: list[Decision | None]) -> bool:
        """Process the link's opinions. If they settle the request, call `done`."""
        verdict = self._verdict
        undecided: list[Action] = []
        for number, opinion in enumerate(opinions):
            if opinion is None:
                undecided.append(self._undecided[number])
                continue
            if not verdict.take(link, opinion):
                self._done(verdict)
                return True
        self._undecided = undecided
        if undecided:
            return False
        verdict.allowed = True
        self._done(verdict)
        return True

    def _fail(self, link: Link, error: BaseException) -> None:
        self._done(self._chain.failure(link, error))
