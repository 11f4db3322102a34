"""The errors that any call of a store can raise, one class for each of etcd's errors. ApiError is the base of all.

>>> try:
...     store.put("workers/ada", b"here", lease=12345)
... except trimaran.errors.LeaseNotFound as error:
...     error.retry_safe  # true if the request was definitely not applied
True

The ones that most programs meet:

    NotSent                             no server has acted on the request, so you can repeat it
    ConnectionLost, DeadlineExceeded    the request may have been applied
    NoSpace                             the store has reached its quota
    PermissionDenied                    the user may not do this
    Compacted                           that revision has been discarded

The errors of locks and queues, such as LockLost, JobLost and QueueEmpty, are in `trimaran.recipes`.
ClientClosed, NotOpen and ForkedClient are in `trimaran.client`.

Each error has `code`, `text` and `retry_safe`. The names are listed in `errors.pyi`; the classes
are defined in trimaran.api.errors and in the client's modules.
"""

from trimaran.lazy import lazy as _lazy

__getattr__, __dir__, __all__ = _lazy("trimaran_client", "errors.pyi")
