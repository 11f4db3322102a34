"""Divides independent operations into transactions that a server accepts.

Batches are limited to etcd's defaults before they are sent. The API does not reveal a server's own limits, so lower ones are
learned from its refusals. A transaction that is refused for its size has written nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final, Generic, TypeVar

from trimaran.api.errors import ApiError, RequestTooLarge, StatusCode, TooManyOps

T = TypeVar("T")
R = TypeVar("R")

#: The defaults of --max-txn-ops and --max-request-bytes.
OPS_MAX: Final = 128
_BYTES_MAX: Final = 1536 * 1024
#: About what the tags and lengths of one operation add to its key and value.
_FRAMING_BYTES: Final = 16


class Batcher(Generic[T]):
    """Makes the batches for one cluster. `size_of` returns the bytes of keys and values that an item adds to a request."""

    def __init__(self, size_of: Callable[[T], int], ops_max: int = OPS_MAX) -> None:
        self._size_of = size_of
        # Items stay together up to the maximum. If they must be split anyway, the parts are smaller, so that they are
        # unlikely to be refused.
        self._ops_max = self._part_ops = ops_max
        self._bytes_max, self._part_bytes = _BYTES_MAX, _BYTES_MAX * 2 // 3

    def first(self, items: Sequence[T]) -> list[T]:
        """The leading items for one transaction: all if they may fit, and at least one."""
        whole = self._leading(items, self._ops_max, self._bytes_max)
        return whole if len(whole) == len(items) else self._leading(whole, self._part_ops, self._part_bytes)

    def shrink(self, batch: Sequence[T], error: ApiError) -> bool:
        """Learn from a failed batch. Returns whether it exceeded a limit, and `first` now splits it."""
        if len(batch) <= 1:
            return False
        if isinstance(error, TooManyOps):
            self._ops_max = min(self._ops_max, len(batch) - 1)
            self._part_ops = min(self._part_ops, (len(batch) + 1) // 2)
            return True
        if is_too_large(error):
            size = sum(self._size_of(item) + _FRAMING_BYTES for item in batch)
            self._bytes_max = min(self._bytes_max, size - 1)
            self._part_bytes = min(self._part_bytes, size // 2)
            return True
        return False

    async def send_first(self, items: Sequence[T], send: Callable[[list[T]], Awaitable[R]]) -> tuple[list[T], R]:
        """Send one batch of leading items that the server accepts. Returns it with its result. Raises what `send` raises."""
        while True:
            batch = self.first(items)
            try:
                return batch, await send(batch)
            except ApiError as error:
                if not self.shrink(batch, error):
                    raise

    def _leading(self, items: Iterable[T], ops_max: int, bytes_max: int) -> list[T]:
        batch: list[T] = []
        size = 0
        for item in items:
            size += self._size_of(item) + _FRAMING_BYTES
            if batch and (len(batch) == ops_max or size > bytes_max):
                break
            batch.append(item)
        return batch


def is_too_large(error: ApiError) -> bool:
    """The limit may be the member's, or that of gRPC on either side."""
    return isinstance(error, RequestTooLarge) or (
        error.code is StatusCode.RESOURCE_EXHAUSTED and "larger than max" in error.text
    )
