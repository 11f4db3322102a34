"""Carries out the steps by which programs, commands and hosts share a store.

They all run the same loop: observe the run directory, decide (decision.py), and act.

A step that changes who uses or hosts the store is decided again under `join.lock`, and carried out before that lock is
released. For example, a host may find that it has no clients just as a program joins. Without the second decision, the
host would exit although the program has begun to rely on it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

import anyio

from trimaran_client.process.file_locks import LockFile
from trimaran_client.process.system import SYSTEM
from trimaran_host.shared.decision import HOSTS, Facts, OwnState, Role, Step, StoreState, decide, terms_on_joining
from trimaran_host.shared.run_directory import ClientFile, RunDirectory
from trimaran_host.shared.terms import Terms

POLL_S: Final = 0.02
_UNDER_LOCK: Final = (Step.JOIN, Step.LAUNCH, Step.SUCCEED, Step.EXIT)
_LEAVING: Final = (Role.LEAVING_PROGRAM, Role.LEAVING_COMMAND)
#: A longer gap between two observations was a pause of this process, during which anything may have happened.
_GAP_S_MAX: Final = 2.0


class Participant:
    """One process's part in sharing a store: observes the run directory, and takes the next step.

    Methods raise OSError, or a StartupError. `host_lock` is the descriptor with which a background host was launched.
    """

    def __init__(self, run: RunDirectory, terms: Terms, host_lock: int | None = None, environment: str = "") -> None:
        self.run, self.terms, self._host_lock = run, terms, host_lock
        self._environment = environment
        #: A successor sets this, for `OwnState`.
        self.tightens_limits = False
        self.file = ClientFile()
        #: After LAUNCH or SUCCEED, the caller takes this: the lock for the new host, or the file of the replaced one.
        self.lock: LockFile | None = None
        #: Whether it hosts a cluster's member, and then `member.lock`.
        self.is_member: Callable[[], bool] = lambda: False
        self.member_lock: LockFile | None = None
        #: What the last step was decided from.
        self.facts, self.me = Facts(), OwnState(Role.PROGRAM, terms, has_entry=False)
        #: The terms in force when it was last a client, and whether they have ever been its own.
        self.last_seen: Terms | None = None
        self.was_in_force = False
        self._situation: tuple[object, ...] = ()
        self._seen_at = 0.0

    async def next_step(self, role: Role, poll_s: float = POLL_S) -> Step:
        """Join and wait as necessary, and return the first step that is left to the caller."""
        try:
            while (step := self.turn(role)) in (Step.JOIN, Step.WAIT):  # noqa: ASYNC110  # flock cannot be cancelled
                await anyio.sleep(poll_s if step is Step.WAIT else 0)
        except BaseException:
            self.release()
            raise
        return step

    def turn(self, role: Role, *, is_pausing: bool = False) -> Step:
        """One step. It is WAIT if a lock that it needs is busy."""
        run, step = self.run, self._decide(role, is_pausing)
        if step is Step.JOIN:
            run.create()
        if step in _UNDER_LOCK and role not in _LEAVING:
            if (join_lock := run.try_lock(run.join_lock)) is None:
                return Step.WAIT
            with join_lock:
                return self._act(self._decide(role, is_pausing, is_exclusive=True))
        return self._act(step)

    def take_lock(self) -> LockFile:
        lock, self.lock = self.lock, None
        assert lock is not None
        return lock

    def release(self) -> None:
        if self.lock is not None:
            self.take_lock().close()

    def close(self) -> None:
        self.file.close()
        self.release()

    def with_own_state(self, me: OwnState) -> OwnState:
        """Return `me`, to which a subclass adds its pauses and errors, from `self.facts`. It may also update those."""
        return me

    def _decide(self, role: Role, is_pausing: bool, *, is_exclusive: bool = False) -> Step:
        run = self.run
        has_entry = self.file.is_in_place()
        if self._host_lock is not None:  # in this order, because a successor renames the first to the second
            is_next = role is Role.SUCCESSOR and run.names(run.next_lock, self._host_lock)
            has_entry = is_next or run.names(run.host_lock, self._host_lock)
            role = Role.HOST if role is Role.SUCCESSOR and not is_next else role
        facts = self.facts = run.observe_locks() if role in HOSTS else run.observe(is_exclusive=is_exclusive)
        me = OwnState(role, self.terms, has_entry, self.was_in_force, self._waited_s(), is_pausing)
        self.me = self.with_own_state(me._replace(environment=self._environment, tightens_limits=self.tightens_limits))
        if has_entry and facts.terms and not (self.me.error or facts.store is StoreState.SERVER_DOWN):
            self.last_seen, self.was_in_force = facts.terms, self.was_in_force or facts.terms == self.terms
        return decide(self.facts, self.me)

    def _waited_s(self) -> float:
        facts, now = self.facts, SYSTEM.monotonic()
        is_down = not facts.is_served and (bool(facts.failure) or not facts.has_host)
        situation = (facts.terms, facts.is_served, is_down, facts.is_in_use, bool(facts.clients))
        waited_s = self.me.waited_s + min(now - self._seen_at, _GAP_S_MAX) if situation == self._situation else 0.0
        self._situation, self._seen_at = situation, now
        return waited_s

    def _act(self, step: Step) -> Step:
        run, role = self.run, self.me.role
        if role is Role.HOST:
            self._mark_member()
        if step is Step.JOIN:
            self._join()
        elif step is Step.REFUSE:
            self.release()
        elif step is Step.SUCCEED and role is Role.SUCCESSOR:
            self._take_over()
        elif step in (Step.LAUNCH, Step.SUCCEED):
            is_successor = step is Step.SUCCEED and role is not Role.SERVER
            self.lock = run.try_lock(run.next_lock if is_successor else run.host_lock)
            if self.lock is None:
                return Step.WAIT
            if role is Role.SERVER:
                run.write_terms(self.terms)
        elif step is Step.WAIT and role is Role.PROGRAM and not self.me.has_entry:
            # This ends a host for commands.
            self.lock = self.lock or run.try_lock(run.next_lock)
        elif step is Step.WAIT and role in (Role.PROGRAM, Role.COMMAND) and self.facts.has_host:
            run.request_socket()
        return step

    def _mark_member(self) -> None:
        if self.is_member():
            self.member_lock = self.member_lock or self.run.try_lock(self.run.member_lock)
        elif self.member_lock:
            self.member_lock.close()
            self.member_lock = None

    def _join(self) -> None:
        is_program = self.me.role is Role.PROGRAM
        if is_program and (terms := terms_on_joining(self.facts, self.terms, self.last_seen)):
            self.run.write_terms(terms)
        if file := self.run.add_client(self.terms.digest) if is_program else self.run.add_guest():
            self.file.move_to(file)
            self.release()

    def _take_over(self) -> None:
        """Replace the host's lock, which stops any release cleanly. Clients wait, because the new one is locked."""
        run = self.run
        assert self.facts.terms is not None
        with ExitStack() as on_failure:
            old = on_failure.enter_context(run.open(run.host_lock))
            run.write_terms(self.facts.terms)  # on a full disk, this fails while the old host still serves
            run.rename(run.next_lock, run.host_lock)
            run.remove(run.socket)  # so that no client dials the old host under the new terms
            run.write_terms(self.terms)
            on_failure.pop_all()
        self.lock = old
