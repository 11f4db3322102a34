"""The keys of a semaphore, which is a lock (mutex.py) whose `limit` oldest keys hold it.

A permit's key is `{name}/{time}-{lease ID in hex}-of-{limit}`. With the time, a session can hold several, and keys that are
near in line are near in name, so a waiter watches a short range (waiting.py). The limit tells a reader who holds one.
"""

from __future__ import annotations

from trimaran_client.process.system import SYSTEM


def checked_limit(limit: int) -> int:
    if not isinstance(limit, int):
        raise TypeError(f"limit must be an int, got {limit!r}")
    if limit <= 0:
        raise ValueError(f"limit must be positive, got {limit}")
    return limit


def permit_key(prefix: bytes, lease_id: int, limit: int) -> bytes:
    unique = SYSTEM.unix_time_ns() + next(SYSTEM.serial_numbers)  # a coarse clock repeats its time
    return prefix + b"%d-%x-of-%d" % (unique, lease_id, limit)


def described(name: bytes, limit: int | None) -> str:
    """How messages name it."""
    kind = "semaphore" if limit else "lock"
    return f"{kind} {name.decode(errors='backslashreplace')}"
