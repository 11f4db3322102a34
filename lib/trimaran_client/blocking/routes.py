"""Which thread runs a call of the blocking client.

Running it on the calling thread saves two thread switches, but there it cannot wait for the event loop: no timer, no task,
no clean-up after an interruption. The backend of that thread then takes the first of these that applies:

    client            a plain get                                      any other call with one response
    embedded          the member's published values; else as others    posted to the member (../embedded/posted.py)
    shared store      its read cache (trimaran_host); else as others   the thread's own socket (direct.py)
    one Unix socket   as others                                        the thread's own socket

Other clients have no such backend. Calls that acquire or release, and blocks, run in the client's thread, except
for the usual case of a lock or job (direct_locks.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final, cast

from trimaran.api.errors import ApiError
from trimaran_client.backend import Backend
from trimaran_client.namespace import NamespaceBackend


class Route(Enum):
    CALLING_THREAD = auto()
    #: The call moves to the client's thread if it raises NeedsLoop, before it has had any effect.
    CALLING_THREAD_FIRST = auto()
    CLIENT_THREAD = auto()


#: A call takes the route of the first of these keyword arguments that is not None, and otherwise CALLING_THREAD.
#: Inside a `cancel_on_loss` block, it always takes CLIENT_THREAD, where it can be cancelled.
BY_ARGUMENT: Final = {
    "at": Route.CLIENT_THREAD,  # several requests share one deadline
    "ttl_s": Route.CALLING_THREAD_FIRST,  # etcd needs a lease, and its clean-up
}


def route_of(arguments: Mapping[str, object]) -> Route:
    for name, route in BY_ARGUMENT.items():
        if arguments.get(name) is not None:
            return route
    return Route.CALLING_THREAD


def until(here: Any, ends_at: float, failures: list[ApiError] | None = None) -> Backend:
    """Give a backend of the calling thread a deadline. The calls of a signal handler would inherit CALL_DEADLINE.

    `failures` gets the errors of its requests, which tells them from those that a signal handler raises.
    """
    if type(here) is NamespaceBackend:
        return here.over(until(here.inner, ends_at, failures))
    (limited := here.until(ends_at)).failures = failures
    return cast(Backend, limited)


class RecordsFailures:
    """A backend of the calling thread; see `until`."""

    failures: list[ApiError] | None = None

    def _failed(self, error: ApiError) -> ApiError:
        if self.failures is not None:
            self.failures.append(error)
        return error
