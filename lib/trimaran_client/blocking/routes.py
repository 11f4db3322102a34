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

from abc import ABC, abstractmethod
from collections.abc import Mapping
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, Self, TypeVar, cast

from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import Backend
from trimaran_client.keys.namespace import NamespaceBackend

if TYPE_CHECKING:  # an embedded node loads no network code
    from trimaran_client.remote.backend import RemoteBackend

T = TypeVar("T")


class RunsOn(Enum):
    CALLING_THREAD = auto()
    #: The call moves to the client's thread if it raises NeedsLoop, before it has had any effect.
    CALLING_THREAD_FIRST = auto()
    CLIENT_THREAD = auto()


#: A call runs on the thread of the first of these keyword arguments that is not None, and otherwise on CALLING_THREAD.
#: Inside a `cancel_on_loss` block, it always runs on CLIENT_THREAD, where it can be cancelled.
BY_ARGUMENT: Final = {
    "at": RunsOn.CLIENT_THREAD,  # several requests share one deadline
    "ttl_s": RunsOn.CALLING_THREAD_FIRST,  # etcd needs a lease, and its clean-up
}


def thread_for(arguments: Mapping[str, object]) -> RunsOn:
    for name, thread in BY_ARGUMENT.items():
        if arguments.get(name) is not None:
            return thread
    return RunsOn.CALLING_THREAD


class OnCallingThread(ABC):
    """A route or a backend that blocks the calling thread."""

    #: Gets the errors of its requests, which tells them from those that a signal handler raises.
    failures: list[ApiError] | None = None

    @abstractmethod
    def until(self, ends_at: float) -> Self:
        """A copy whose calls end at that time."""

    def recorded(self, error: ApiError) -> ApiError:
        if self.failures is not None:
            self.failures.append(error)
        return error


def until(here: Backend, ends_at: float, failures: list[ApiError] | None = None) -> Backend:
    """Give a backend of the calling thread a deadline. The calls of a signal handler would inherit CALL_DEADLINE."""
    if type(here) is NamespaceBackend:
        return here.over(until(here.inner, ends_at, failures))
    if isinstance(here, OnCallingThread):  # that of an embedded node
        return _limited(here, ends_at, failures)
    remote = cast("RemoteBackend", here)
    return remote.by(_limited(remote.route, ends_at, failures))


def _limited(carrier: T, ends_at: float, failures: list[ApiError] | None) -> T:
    limited = cast(OnCallingThread, carrier).until(ends_at)
    limited.failures = failures
    return cast(T, limited)
