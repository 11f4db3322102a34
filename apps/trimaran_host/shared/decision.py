"""Decides what each process of a shared store does next: join, connect, wait, start a host, take over, exit or refuse.

Pure: participant.py observes the facts, calls `decide`, and carries out the step.

A process's *terms* are its release and its settings (terms.py), and the host's terms are *in force*. A *successor* is a
new host that replaces the running one in order to change the terms. For example, a reload starts workers with a larger
quota. They use the old host at first, and start a successor when the last old worker has left. The old terms are then
*superseded*.

Invariants, which tests/apps/host/shared/test_interleavings.py checks:
- There is at most one host.
- No program joins a background host that has no other client. Such a host is either exiting, or was started for a
  command such as `trimaran get` and lacks the program's settings. The program waits for it to exit, and starts another.
- A program whose terms are ADDING never uses the host that lacks their protection.
- Superseded terms return only once the newer ones are unused. Otherwise an old and a new worker could keep replacing
  each other's host.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from trimaran_host.shared.terms import Standing, Terms

#: How long a client leaves an overdue start to those whose terms are in force, which may be paused.
PATIENCE_S = 3.0
#: Superseded terms return only if the newer ones stay unused for longer than it takes to replace a worker.
SUPERSEDED_S = 60.0


class StoreState(Enum):
    """Whether a shared store has a host and clients at the moment. `Facts.store` derives it."""

    CLOSED = auto()  # no host, and no client
    VACANT = auto()  # clients without a host
    TAKEN = auto()  # no host, but the data is locked: by a node that does not share it, or by a replaced host
    SERVER_DOWN = auto()  # no host, and the terms are those of `trimaran serve`
    STARTING = auto()  # a host that does not listen yet, or no longer
    SERVED = auto()
    FOR_COMMANDS = auto()  # a host that exits for the next program
    STOPPING = auto()  # any other background host without clients


class Role(Enum):
    """What a process is to the store, and what it is trying to do."""

    PROGRAM = auto()  # it needs a connection
    CONNECTED_PROGRAM = auto()
    LEAVING_PROGRAM = auto()  # it has closed the store
    COMMAND = auto()
    LEAVING_COMMAND = auto()
    HOST = auto()
    HOST_FOR_COMMANDS = auto()
    SUCCESSOR = auto()  # until it has taken over
    SERVER = auto()  # until it shares its directory


class Step(Enum):
    """What a process should do next."""

    JOIN = auto()
    DIAL = auto()
    WAIT = auto()
    LAUNCH = auto()  # start a host with the terms in force
    SUCCEED = auto()  # a program starts a successor; a successor or a server takes over
    EXIT = auto()
    REFUSE = auto()


#: The roles whose steps depend only on the locks.
HOSTS: Final = (Role.HOST, Role.HOST_FOR_COMMANDS, Role.SERVER)


class Facts(NamedTuple):
    """What the run directory shows. `clients` has the digests of the programs that have joined."""

    clients: frozenset[str] = frozenset()
    has_guests: bool = False
    has_host: bool = False
    has_next: bool = False
    is_for_commands: bool = False
    terms: Terms | None = None
    waived: frozenset[tuple[str, str]] = frozenset()
    is_served: bool = False
    has_data: bool = True
    is_taken: bool = False
    failure: str = ""
    #: While the host's uploads fail: the environments that have had such a host (trimaran_host/backup_failures.py).
    failed_environments: frozenset[str] = frozenset()

    @property
    def has_server(self) -> bool:
        return self.terms is not None and self.terms.is_server

    @property
    def is_in_use(self) -> bool:
        """Whether a client depends on the terms in force."""
        return self.terms is not None and self.terms.digest in self.clients

    def needs_rescue_by(self, own: Terms) -> bool:
        """Whether the host's uploads fail, and these terms differ from its own at most in limits and logging."""
        is_alike = self.terms is not None and not self.terms.is_server and own.is_like(self.terms)
        return is_alike and bool(self.failed_environments)

    def standing(self, own: Terms) -> Standing:
        """Compare `own` with the terms in force."""
        if self.terms is None:
            return Standing.YIELDING
        standing = own.standing(self.terms, self.waived)
        if standing is Standing.PENDING and not self.is_in_use and own.gains(self.terms, self.waived):
            return Standing.ADDING  # no process still uses the settings that `own` omits
        return standing

    @property
    def store(self) -> StoreState:
        if self.has_host and not (self.clients or self.has_server):
            return StoreState.FOR_COMMANDS if self.is_for_commands else StoreState.STOPPING
        if self.has_host:
            return StoreState.SERVED if self.is_served else StoreState.STARTING
        if self.has_server:
            return StoreState.SERVER_DOWN
        return StoreState.TAKEN if self.is_taken else StoreState.VACANT if self.clients else StoreState.CLOSED


class OwnState(NamedTuple):
    """What a process knows about itself."""

    role: Role
    terms: Terms
    #: Whether its locked file is in the run directory.
    has_entry: bool
    was_in_force: bool = False
    #: How long it has seen the same terms, and the same state of their host and clients.
    waited_s: float = 0.0
    #: It may start no host now, or as a successor, it has not checked its settings yet.
    is_pausing: bool = False
    #: Why it cannot use the store: that is gone or has conflicting terms, or the pause follows a failed host.
    error: Exception | None = None
    #: The hash of the variables that its host would have.
    environment: str = ""
    #: Whether its quota or retention is tighter than the host's. Only a successor has compared them.
    tightens_limits: bool = False


def decide(facts: Facts, me: OwnState) -> Step:
    """Return the next step for the process `me`, given what the run directory shows."""
    store = facts.store
    match me.role:
        case Role.PROGRAM:
            return _program(facts, me)
        case Role.CONNECTED_PROGRAM:
            is_ready = store is StoreState.SERVED and me.has_entry and not (me.error or me.is_pausing or facts.has_next)
            return Step.SUCCEED if is_ready and _is_due(facts, me) else Step.WAIT
        case Role.LEAVING_PROGRAM:  # the last one waits, so that the directory is free afterwards
            return (
                Step.WAIT
                if store is StoreState.STOPPING or (store is StoreState.CLOSED and facts.has_next)
                else Step.EXIT
            )
        case Role.COMMAND:
            return _command(facts, me)
        case Role.LEAVING_COMMAND:
            return Step.WAIT if facts.is_for_commands and not facts.has_guests else Step.EXIT
        case Role.SERVER:
            return Step.WAIT if facts.has_host else Step.SUCCEED
        case _ if not me.has_entry:  # a successor has replaced its lock, or the run directory was removed
            return Step.REFUSE
        case Role.HOST:
            return Step.WAIT if facts.clients else Step.EXIT
        case Role.HOST_FOR_COMMANDS:
            return Step.WAIT if facts.has_guests and not facts.has_next else Step.EXIT
        case Role.SUCCESSOR:
            return _successor(facts, me)


def _is_due(facts: Facts, me: OwnState) -> bool:
    """Whether its terms should replace those of the host that is serving."""
    standing = facts.standing(me.terms)
    may_rescue = me.environment not in facts.failed_environments and not me.tightens_limits
    if may_rescue and facts.needs_rescue_by(me.terms):
        return True  # it may have the credentials that the host lacks
    is_unused = not facts.is_in_use and (not me.was_in_force or me.waited_s > SUPERSEDED_S)
    return standing is Standing.ADDING or (standing is Standing.PENDING and is_unused)


def _program(facts: Facts, me: OwnState) -> Step:
    """Decide the next step of a program that needs a connection: when it opens the store, or has lost its host."""
    store = facts.store
    if me.error:
        return Step.REFUSE
    if not me.has_entry or facts.terms is None:
        return Step.WAIT if store in (StoreState.STOPPING, StoreState.FOR_COMMANDS) else Step.JOIN
    if store in (StoreState.SERVER_DOWN, StoreState.TAKEN):
        return Step.REFUSE
    standing, succeed = facts.standing(me.terms), Step.WAIT if facts.has_next else Step.SUCCEED
    if store is StoreState.SERVED:
        if standing is not Standing.ADDING:
            return Step.DIAL
        return Step.WAIT if me.is_pausing else succeed
    if store is not StoreState.VACANT or me.is_pausing:
        return Step.WAIT
    if standing is Standing.IN_FORCE:
        return Step.LAUNCH
    # A process that has added a protection may be paused. It takes over again when it resumes.
    is_overdue = me.waited_s > PATIENCE_S and (
        not me.was_in_force or (standing is Standing.OMITTING and not facts.failure)
    )
    return succeed if standing is Standing.ADDING or is_overdue or not facts.is_in_use else Step.WAIT


def _command(facts: Facts, me: OwnState) -> Step:
    if facts.has_server:
        return Step.DIAL if facts.has_host else Step.REFUSE
    if not (facts.has_data or facts.has_host or facts.clients):
        return Step.REFUSE
    if not me.has_entry:
        return Step.JOIN
    if facts.is_served:
        return Step.DIAL
    if me.error or facts.store is StoreState.TAKEN:
        return Step.REFUSE
    return Step.LAUNCH if facts.store is StoreState.CLOSED and not facts.has_next else Step.WAIT


def _successor(facts: Facts, me: OwnState) -> Step:
    """Decide a successor's next step. It never replaces a starting host, which may still await its predecessor."""
    store = facts.store
    if me.terms.digest not in facts.clients or facts.terms is None or store is StoreState.TAKEN:
        return Step.EXIT
    if me.is_pausing:
        return Step.WAIT
    if facts.has_server:
        return Step.EXIT
    if store is StoreState.STARTING:
        return Step.WAIT
    return Step.SUCCEED if store is StoreState.VACANT or _is_due(facts, me) else Step.EXIT


def awaits_successor(facts: Facts, me: OwnState) -> bool:
    """Whether a connected program can expect a new host: one is due, is checking its settings, or is starting."""
    return facts.has_next or facts.store is StoreState.STARTING or decide(facts, me) is Step.SUCCEED


def terms_on_joining(facts: Facts, own: Terms, last_seen: Terms | None) -> Terms | None:
    """The terms that a joining program writes, if any. Pending terms stay pending, until a successor has checked them."""
    is_free = facts.terms is None or (not (facts.clients or facts.has_host) and own.may_replace(facts.terms))
    return (last_seen or own) if is_free else None
