"""Quotas that clients share, and a semaphore for steps.

A limit per client does not bound the total, and a single limit for all lets one client starve the others. So a fair
quota refuses a use only if the total is used up *and* the user has more than an equal share of it.
Invariant: if every use is first checked with `refuses`, the total stays below twice `limit` plus one user's single use.
"""

from __future__ import annotations

from trimaran.member.base.steps import Resume, Steps


class FairQuota:
    """`total` of `limit` is in use by `users` (the number of users that hold something)."""

    __slots__ = ("limit", "total", "users")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.total = 0
        self.users = 0

    def refuses(self, used: int, more: int) -> bool:
        """Whether a user that holds `used` is refused `more`. A single user never is."""
        if self.total + more <= self.limit or self.total == 0:
            return False
        return (used + more) * (self.users + (used == 0)) > self.limit

    def change(self, used: int, now: int) -> None:
        """A user's share has changed from `used` to `now`."""
        self.total += now - used
        self.users += (now > 0) - (used > 0)


class Semaphore:
    """Lets `count` tasks run concurrently; others wait in order. For steps: `yield from take()`, then `give_back`."""

    __slots__ = ("_count", "_free", "_waiting")

    def __init__(self, count: int) -> None:
        self._count = self._free = count
        self._waiting: dict[object, Resume] = {}

    @property
    def taken(self) -> int:
        return self._count - self._free

    @property
    def full(self) -> bool:
        return self._free == 0

    def take(self) -> Steps:
        """Take a place, or wait for one.

        A task closed while it waits holds none. It resumes inside the `give_back` call of another task.
        """
        if self._free:
            self._free -= 1
            return
        place = object()

        def wait(resume: Resume) -> None:
            self._waiting[place] = resume

        try:
            yield wait
        finally:
            self._waiting.pop(place, None)

    def give_back(self) -> None:
        if self._waiting:
            self._waiting.pop(next(iter(self._waiting)))(None)
        else:
            self._free += 1
