"""What a revert would write: the differences between the wanted keys and the current ones, in key order.

Invariant: it holds one page of each side.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from trimaran.api.errors import PermissionDenied
from trimaran.api.keyrange import KeyRange
from trimaran.api.ttl_lease import is_ttl_lease
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.scanning import PAGE_BYTES
from trimaran_client.data.key_forms import JOB_ID, PERMIT
from trimaran_client.data.values import KeyValue

#: Returns the next KeyValues in key order; none at the end.
NextPage: TypeAlias = Callable[[], Awaitable[Iterable[KeyValue]]]

_PAGE_KEYS: Final = 1_000
#: After this many lookups of single leases, the list of all leases is cheaper.
_LOOKUPS_MAX: Final = 100
_LEASES_CACHED_MAX: Final = 10_000
_OF_A_CONSUMER: Final = re.compile(rb"/(claims/" + JOB_ID + rb"|\.idle/[0-9a-f]{16}-[0-9a-f]+|\.done-[0-9a-f]+)\Z")
#: How the key of a read-write lock, a barrier's waiter or a permit of release 0.9 ends.
_NANOSECONDS: Final = re.compile(rb"/\d{16,}\Z")


class RevertAction(Enum):
    """RESTORE puts a missing key, and OVERWRITE an existing one.

    SKIP leaves a key alone, because it belongs to a lock, its lease has ended, or it may have changed after `seen_revision`.
    """

    RESTORE = "restore"
    OVERWRITE = "overwrite"
    DELETE = "delete"
    SKIP = "skip"


class RevertStep(NamedTuple):
    """What a revert does with one key. It is only done if the key still has `mod_revision`, which is 0 for a missing key."""

    action: RevertAction
    key: bytes
    value: bytes
    lease: int
    mod_revision: int
    #: The key had a lease that no longer exists.
    lease_ended: bool = False
    #: The key is or was that of a lock, a leadership, a permit or a job in progress.
    is_lock: bool = False


def _is_lock(kv: KeyValue | None) -> bool:
    """Whether it is the key of a lock, a permit, a job's claim or an idle consumer.

    Deleting such a key would let a second holder in, and restoring it would make one that nobody releases.

    A lease alone does not tell, because registrations and keys with a TTL have one too.
    """
    if kv is None or not kv.lease:
        return False
    is_permit = PERMIT.fullmatch(kv.key) or (not kv.value and _NANOSECONDS.search(kv.key))
    return bool(kv.key.endswith(b"/%x" % kv.lease) or _OF_A_CONSUMER.search(kv.key) or is_permit)


class Cursor:
    """One side of the comparison. `head` returns its next KeyValue, None at the end, and `take` consumes it."""

    def __init__(self, next_page: NextPage) -> None:
        self._next_page = next_page
        self._page: deque[KeyValue] = deque()
        self._ended = False

    async def head(self) -> KeyValue | None:
        if not self._page and not self._ended:
            self._page.extend(await self._next_page())
            self._ended = not self._page
        return self._page[0] if self._page else None

    def take(self, key: bytes) -> KeyValue | None:
        return self._page.popleft() if self._page and self._page[0].key == key else None


class SourcePages:
    """The caller's KeyValues in pages. Raises ValueError, because a key out of order would be deleted by mistake."""

    def __init__(self, source: Iterable[KeyValue], keys: KeyRange) -> None:
        self._source = iter(source)
        self._keys = keys
        self._last = b""

    async def next_page(self) -> list[KeyValue]:
        page: list[KeyValue] = []
        size = 0
        for kv in self._source:
            if kv.key <= self._last or kv.key not in self._keys:
                raise ValueError(f"the key {kv.key!r} of `source` is out of order, or not among the keys to revert")
            self._last = kv.key
            page.append(kv)
            size += len(kv.key) + len(kv.value)
            if size >= PAGE_BYTES or len(page) == _PAGE_KEYS:
                break
        return page


class Leases:
    """Which leases still exist."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._known: dict[int, bool] = {}
        self._lookups = 0
        self._all: frozenset[int] | None = None

    async def exists(self, lease: int) -> bool:
        if lease in self._known:
            return self._known[lease]
        self._lookups += 1
        if self._lookups == _LOOKUPS_MAX:
            try:
                self._all = frozenset(await self._backend.leases())
            except PermissionDenied:  # the list needs permission for the keys of all leases
                self._all = None
        if self._all is not None:
            return lease in self._all
        if len(self._known) == _LEASES_CACHED_MAX:
            self._known.clear()
        self._known[lease] = (await self._backend.lease_time_to_live(lease, keys=False)).exists
        return self._known[lease]


class Differences:
    """`leases` is None if the wanted keys come from elsewhere, so that their lease IDs mean nothing here."""

    def __init__(
        self, wanted: NextPage, current: NextPage, leases: Leases | None, *, deleted_only: bool, without_lease: bool
    ) -> None:
        self.compared = 0
        self._wanted = Cursor(wanted)
        self._current = Cursor(current)
        self._leases = leases
        self._deleted_only = deleted_only
        self._without_lease = without_lease

    async def next_page(self) -> list[RevertStep] | None:
        """The steps for the next keys, which may be none; None at the end."""
        steps: list[RevertStep] = []
        size, before = 0, self.compared
        while size < PAGE_BYTES and self.compared < before + _PAGE_KEYS:
            keys = [kv.key for kv in (await self._wanted.head(), await self._current.head()) if kv is not None]
            if not keys:
                break
            key = min(keys)
            step = await self._step(key, self._wanted.take(key), self._current.take(key))
            self.compared += 1
            if step is not None:
                steps.append(step)
                size += len(step.key) + len(step.value)
        return steps if self.compared > before else None

    async def _step(self, key: bytes, wanted: KeyValue | None, current: KeyValue | None) -> RevertStep | None:
        if current is not None and self._deleted_only:
            return None
        seen = 0 if current is None else current.mod_revision
        if (
            wanted is not None
            and current is not None
            and (wanted.value, wanted.lease) == (current.value, current.lease)
        ):
            return None
        if _is_lock(wanted) or _is_lock(current):
            return RevertStep(RevertAction.SKIP, key, b"", 0, seen, is_lock=True)
        if wanted is None:
            return RevertStep(RevertAction.DELETE, key, b"", 0, seen)
        action = RevertAction.RESTORE if current is None else RevertAction.OVERWRITE
        has_value = current is not None and current.value == wanted.value
        has_lease = current is not None and current.lease == wanted.lease
        if not wanted.lease or (self._leases is not None and (has_lease or await self._leases.exists(wanted.lease))):
            return RevertStep(action, key, wanted.value, wanted.lease, seen)
        if has_value:  # its owner has put it again, with a new lease
            return None
        if (
            current is not None
            and self._leases is not None
            and not self._without_lease
            and is_ttl_lease(wanted.lease)
            and is_ttl_lease(current.lease)
        ):
            return RevertStep(action, key, wanted.value, current.lease, seen)  # the later put has revoked its lease
        return RevertStep(action if self._without_lease else RevertAction.SKIP, key, wanted.value, 0, seen, True)
