"""Implements the `timeout_s` of a recipe that waits for other clients, and words its TimeoutError.

The timeout limits only the waiting, so the first attempt is always made, and 0 means "try once". The call's requests, including
its clean-up, have a deadline that is a grace period later (../life/timeouts.py). For example, `lock("a", timeout_s=5)` stops
waiting after 5 s, and then still has time to delete its key, and to read the holder's label for the message.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from math import inf
from typing import Final, NamedTuple

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_outage
from trimaran_client.data.key_forms import PERMIT
from trimaran_client.data.requests import Get, prefix_bounds
from trimaran_client.data.values import KeyValue
from trimaran_client.life.timeouts import GRACE_S, WAIT_DEADLINE_S_MIN, CallTimeout, WaitOver, deadline, left_s


class WaitRule(NamedTuple):
    """For the locks of a caller that may be in a deadlock (../blocking/kept.py)."""

    #: It applies if the call has none, and `reason` then ends the message.
    timeout_s: float
    reason: str
    #: The caller's own keys, which it need not wait for.
    passed: frozenset[bytes]


WAIT_RULE: Final[ContextVar[WaitRule | None]] = ContextVar("WAIT_RULE", default=None)


def first_of(prefix: bytes) -> Get:
    """The oldest key under `prefix`, by create revision."""
    start, end = prefix_bounds(prefix)
    return Get(start, end, limit=1, sort_by="create_revision")


def is_claim(kv: KeyValue) -> bool:
    """A claim's key has a lease. If it has a value too, it is named after that lease."""
    if not kv.lease:
        return False
    return not kv.value or kv.key.endswith(b"/%x" % kv.lease) or bool(PERMIT.fullmatch(kv.key))


def responding_s(timeout_s: float | None) -> float:
    """How long a call may take that stops waiting after `timeout_s`."""
    if timeout_s is None:
        return inf
    return max(timeout_s + GRACE_S, WAIT_DEADLINE_S_MIN)


def responding_within(
    backend: Backend, timeout_s: float | None, what: str, spent_s: float = 0
) -> AbstractContextManager[None]:
    """The deadline of such a call. `what` as for `waiting_for`."""
    if timeout_s is None:
        return nullcontext()
    text = f"{what} within {timeout_s:g} s: the cluster did not respond"
    return deadline(backend, responding_s(timeout_s) - spent_s, text)


def wait_end(timeout_s: float | None) -> float:
    """When to stop waiting, by the loop's clock: soon enough to leave the grace period before the deadline."""
    if timeout_s is None:
        return inf
    return anyio.current_time() + min(timeout_s, left_s() - GRACE_S)


@contextmanager
def waiting_until(ends_at: float) -> Iterator[None]:
    """Raises WaitOver at that time."""
    if anyio.current_time() < ends_at:
        with anyio.CancelScope(deadline=ends_at):
            yield
            return
    raise WaitOver


@asynccontextmanager
async def waiting_for(
    timeout_s: float | None, what: str, client: BaseClient, prefix: bytes, limit: int | None = None
) -> AsyncIterator[float]:
    """Gives the time for `waiting_until`, and turns WaitOver into a TimeoutError that names the holder.

    `what` begins the message: "lock jobs was not acquired". The holder has the first key under `prefix`, unless that
    has a semaphore with a `limit`. If the cluster does not respond, the TimeoutError is also a DeadlineExceeded.
    """
    reason = ""
    if timeout_s is None and (rule := WAIT_RULE.get()):
        timeout_s = rule.timeout_s
        reason = f"; {rule.reason}"
    with responding_within(client.backend, timeout_s, what):
        ends_at = wait_end(timeout_s)
        try:
            try:
                yield ends_at
            except WaitOver:
                if limit:
                    holder = f": all {limit} permits are held"
                else:
                    holder = await _holder(client, prefix)
            else:
                return
        except ApiError as error:
            # The program expects a TimeoutError once its time is up, even if the last error was an outage.
            is_late = anyio.current_time() >= ends_at and not isinstance(error, TimeoutError)
            if is_late and is_outage(client.backend, error):
                raise CallTimeout(f"{what} within {timeout_s:g} s; {error}") from error
            raise
    raise TimeoutError(f"{what} within {timeout_s:g} s{holder}{reason}")


async def _holder(client: BaseClient, prefix: bytes) -> str:
    for first in await client.request(first_of(prefix)):
        if not is_claim(first) and (first.value or first.key != prefix):  # a barrier's key needs no lease
            return f": it is blocked by {first.key!r}, which is not a lock's key"
        label = first.value.decode(errors="backslashreplace")
        if not label.isprintable():  # it comes from another client, and may end up in a log
            label = ascii(label)
        holder = f"lease {first.lease:x}"
        if label:
            holder += f" ({label})"
        return f": {holder} has held it since revision {first.create_revision}"
    return ""
