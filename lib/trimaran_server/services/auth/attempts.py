"""Rate limit for sign-ins: after several failures, further attempts have to wait before the password is checked.

Failures are counted per user and per client address. So guessing is no faster with one name from many addresses, or
with many names from one address. A user is never locked out: a wait is at most LONGEST_WAIT_S. Only WAITING_MAX
attempts of one user or address may wait; the next one is refused. Where a user has signed in before, the failures of
others at that address do not count: a program with an old password must not stop all that share its host or proxy.
Memory is bounded: the oldest records are dropped.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from trimaran.api.errors import RequestTooManyRequests

#: Failures without a wait: people mistype, and a deployment with an old password has many instances.
FREE_FAILURES = 10
#: The first wait, which doubles with each further failure, and the longest wait. etcdctl gives up after two seconds.
FIRST_WAIT_S = 0.1
LONGEST_WAIT_S = 1.5
#: Attempts of one user, or from one address, that may wait concurrently. This allows about three guesses a second.
WAITING_MAX = 5
#: Failures are forgotten after this time without a new one.
FORGOTTEN_AFTER_S = 600.0
#: Records kept for users, as many for addresses, and as many of users who signed in there.
REMEMBERED_MAX = 10_000


class _Record(NamedTuple):
    failures: int
    failed_at: float
    """When the last attempt failed, or will run: a waiting attempt counts as made at the end of its wait."""


class Attempts:
    """Delays logins after failures, by user and by address. Times are seconds of the member's clock."""

    def __init__(self) -> None:
        self._users: OrderedDict[str, _Record] = OrderedDict()
        self._peers: OrderedDict[str, _Record] = OrderedDict()
        #: Users, with an address where they have signed in.
        self._at_home: OrderedDict[tuple[str, str], None] = OrderedDict()
        self._waiting: Counter[tuple[str, str]] = Counter()

    @contextmanager
    def waiting(self, user: str, peer: str) -> Iterator[None]:
        """Hold one of the limited places while an attempt waits. Raises RequestTooManyRequests."""
        keys = [("user", user)]
        if not self._is_at_home(user, peer):
            keys.append(("peer", _address(peer)))
        if any(self._waiting[key] >= WAITING_MAX for key in keys):
            raise RequestTooManyRequests
        self._waiting.update(keys)
        try:
            yield
        finally:
            self._waiting.subtract(keys)
            for key in keys:
                if not self._waiting[key]:
                    del self._waiting[key]

    def wait_s(self, user: str, peer: str, now: float) -> float:
        """How long this attempt has to wait. The next attempt of the same user or address will wait longer."""
        counted = [(self._users, user)]
        if not self._is_at_home(user, peer):
            counted.append((self._peers, _address(peer)))
        turn = min(max(_turn(table, key, now) for table, key in counted), now + LONGEST_WAIT_S)
        if turn > now:
            for table, key in counted:
                record = _current(table, key, now)
                if record is not None and record.failures >= FREE_FAILURES:
                    table[key] = record._replace(failed_at=turn)
        return turn - now

    def _is_at_home(self, user: str, peer: str) -> bool:
        return (user, _address(peer)) in self._at_home

    def failed(self, user: str, peer: str, now: float) -> bool:
        """Record a failed login. Returns whether it starts the delays for this user or this address."""
        begins = False
        for table, key in ((self._users, user), (self._peers, _address(peer))):
            record = _current(table, key, now) or _Record(0, now)
            table[key] = _Record(record.failures + 1, max(now, record.failed_at))
            begins = begins or record.failures + 1 == FREE_FAILURES
            table.move_to_end(key)
            while len(table) > REMEMBERED_MAX:
                table.popitem(last=False)
        return begins

    def succeeded(self, user: str, peer: str) -> None:
        """Reset the user's failures. Those of the address stay: one correct password must not allow more guesses."""
        self._users.pop(user, None)
        self._at_home[user, _address(peer)] = None
        self._at_home.move_to_end((user, _address(peer)))
        if len(self._at_home) > REMEMBERED_MAX:
            self._at_home.popitem(last=False)


def _current(table: OrderedDict[str, _Record], key: str, now: float) -> _Record | None:
    record = table.get(key)
    if record is not None and now - record.failed_at >= FORGOTTEN_AFTER_S:
        del table[key]
        return None
    return record


def _turn(table: OrderedDict[str, _Record], key: str, now: float) -> float:
    record = _current(table, key, now)
    if record is None or record.failures < FREE_FAILURES:
        return now
    doubled = min(record.failures - FREE_FAILURES, 16)
    return max(now, record.failed_at + min(FIRST_WAIT_S * 2.0**doubled, LONGEST_WAIT_S))


def _address(peer: str) -> str:
    """The peer without its port, which differs for each connection."""
    host, colon, port = peer.rpartition(":")
    return host if colon and port.isdigit() else peer
