"""A twin of RunDirectory, on which the real loop (participant.py) runs one operation at a time.

A turn is replayed from its beginning with the results that it has had so far, until it asks for the next operation. So
the state of a process is a value, and a search can visit each state of the whole system once.
"""

from functools import cache
from typing import NamedTuple

from trimaran_host.shared.decision import Facts, Role, Step
from trimaran_host.shared.participant import Participant
from trimaran_host.shared.terms import Terms

#: The settings with which a program may open the store.
SETTINGS = {
    "plain": {},
    "limit": {"max_txn_ops": "8"},
    "audit": {"observer.audit.file": "/a"},
    "moved audit": {"observer.audit.file": "/b"},
    "audit and check": {"observer.audit.file": "/a", "admission": "'limits'", "plugin admission=limits": ""},
    "optional": {"plugin observers=optional": ""},
    "optional and limit": {"plugin observers=optional": "", "max_txn_ops": "8"},
    "optional and required": {"plugin observers=optional": "", "plugin observers=required": ""},
}
TERMS = {name: Terms("0.9.0", settings) for name, settings in SETTINGS.items()}
DIGESTS = {name: terms.digest for name, terms in TERMS.items()}


def name_of(terms):
    return terms and next(name for name, each in TERMS.items() if each == terms)


class Files(NamedTuple):
    """Each lock is the number of the process that holds it, or None. `entries` has pairs of a process and its digest."""

    terms: str | None = None
    host_lock: int | None = None
    next_lock: int | None = None
    join_lock: int | None = None
    guest_lock: int | None = None
    data_lock: int | None = None
    socket: int | None = None
    entries: frozenset = frozenset()

    def without(self, process):
        """The files after the process has died."""
        entries = frozenset(each for each in self.entries if each[0] != process)
        return Files(self.terms, *(None if holder == process else holder for holder in self[1:-1]), entries)

    def apply(self, process, operation, *arguments):
        """The files after an operation, and its result."""
        match operation, *arguments:
            case "observe", is_exclusive:
                return self, self._facts(is_exclusive)
            case ("observe_locks",):
                return self, self._facts(False)._replace(terms=None, is_served=False)
            case "names", lock:
                return self, getattr(self, lock) == process
            case "try_lock", lock:
                is_free = getattr(self, lock) is None
                return self._replace(**{lock: process}) if is_free else self, is_free
            case "unlock", lock:
                return self._replace(**{lock: None}) if getattr(self, lock) == process else self, None
            case "open", lock:
                return self, getattr(self, lock)
            case "rename", lock, target:
                return self._replace(**{lock: None, target: getattr(self, lock)}), None
            case "remove", name:
                return self._replace(**{name: None}), None
            case "write_terms", terms:
                return self._replace(terms=terms), None
            case "add", digest:
                return self._replace(entries=self.entries | {(process, digest)}), None
        raise AssertionError(operation)

    def _facts(self, is_exclusive):
        digests, has_host = {digest for _, digest in self.entries}, self.host_lock is not None
        return Facts(
            clients=frozenset(digests - {None}),
            has_guests=None in digests,
            has_host=has_host,
            has_next=self.next_lock is not None,
            is_for_commands=self.guest_lock is not None,
            terms=self.terms,
            waived=frozenset({(DIGESTS.get(self.terms), "observers=optional")}),
            is_served=bool(digests) and self.socket is not None,
            is_taken=is_exclusive and not has_host and self.data_lock is not None,
        )


class Memory(NamedTuple):
    """What a participant keeps between turns. `lock` is the name of a lock, or the holder of a replaced one."""

    terms: str
    is_host: bool = False
    has_entry: bool = False
    was_in_force: bool = False
    lock: str | int | None = None


class Turn(NamedTuple):
    """A turn in progress. If it `has_waited`, all of its timers have expired."""

    memory: Memory
    role: Role
    has_waited: bool
    results: tuple = ()


class Progress(NamedTuple):
    """Either the turn's next operation, or its step."""

    memory: Memory
    operation: tuple | None = None
    step: Step | None = None


class _Paused(BaseException):
    pass


class _File:
    def __init__(self, run, name):
        self.run, self.name = run, name

    def close(self):
        self.run.ask("unlock", self.name)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class _Entry:
    def __init__(self, is_in_place):
        self.is_in_place = lambda: is_in_place

    def move_to(self, _):
        self.is_in_place = lambda: True


class _Run:
    host_lock, next_lock, join_lock, socket = "host_lock", "next_lock", "join_lock", "socket"

    def __init__(self, results):
        self._results, self.wanted = list(results), None

    def ask(self, *operation):
        if self._results:
            return self._results.pop(0)
        self.wanted = self.wanted or operation
        raise _Paused

    def create(self):
        pass

    request_socket = create

    def observe(self, *, is_exclusive=False):
        facts = self.ask("observe", is_exclusive)
        return facts._replace(terms=TERMS.get(facts.terms))

    def observe_locks(self):
        return self.ask("observe_locks")

    def names(self, lock, _):
        return self.ask("names", lock)

    def try_lock(self, lock):
        return _File(self, lock) if self.ask("try_lock", lock) else None

    def open(self, lock):
        return _File(self, self.ask("open", lock))

    def rename(self, lock, target):
        self.ask("rename", lock, target)

    def remove(self, name):
        self.ask("remove", name)

    def write_terms(self, terms):
        self.ask("write_terms", name_of(terms))

    def add_client(self, digest):
        return self.ask("add", digest) or True

    def add_guest(self):
        return self.add_client(None)


@cache
def replay(turn):
    """Clear the cache after changing the code."""
    memory, run = turn.memory, _Run(turn.results)
    participant = Participant(run, TERMS[memory.terms], 3 if memory.is_host else None)
    participant.with_own_state = lambda me: me._replace(waited_s=1e9 * turn.has_waited)
    participant.file, participant.lock = _Entry(memory.has_entry), memory.lock and _File(run, memory.lock)
    participant.was_in_force = memory.was_in_force
    try:
        step = participant.turn(turn.role)
    except _Paused:
        step = None
    has_entry, lock = participant.file.is_in_place(), participant.lock and participant.lock.name
    memory = memory._replace(has_entry=has_entry, was_in_force=participant.was_in_force, lock=lock)
    return Progress(memory, run.wanted, step)
