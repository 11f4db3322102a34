"""One key's latest valid value, kept up to date by a watch: live configuration."""

from __future__ import annotations

from typing import TypeVar

from trimaran_client.base_client import BaseClient
from trimaran_client.calls.watching import outlasting
from trimaran_client.codecs.codec import Codec, decoded
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Get, fresh
from trimaran_client.data.values import EventKind, KeyValue, StoreReplaced, WatchCompacted
from trimaran_client.following.follower import ValueFollower
from trimaran_client.locks.waiting import read_again
from trimaran_client.process.log_relay import LOG

V = TypeVar("V")


class Live(Named, ValueFollower[V]):
    """`value` never waits, and works without a server. `async for value in live:` gives it now and after each change.

    A missing key has the value `default`. Entering raises the codec's error for an invalid value, and KeyError for a
    missing key without a default. Later, these are logged, and the last valid value stays. A slow loop skips values.
    Any number of loops can run, and each begins with the current value.
    """

    _value: V

    def __init__(self, client: BaseClient, key: bytes, codec: Codec[V], default: V | None) -> None:
        super().__init__("live value", "view.live(key)")
        self._client = client
        self._key = key
        self._codec = codec
        self._default = default
        #: What was read last, valid or not.
        self._seen: KeyValue | None = None
        self._generation = client.backend.generation

    def _shown_name(self) -> bytes:
        return self._key

    async def __aenter__(self) -> Live[V]:
        with self._lifetime.opening():
            page = await self._client.request(fresh(Get(self._key)))
            self._seen, self._read_revision = next(iter(page), None), page.revision
            self._value, self._generation = self._decoded(self._seen), self._client.backend.generation
        self._tasks.start_soon(self._follow, self._watch, f"key {self._key!r} is no longer followed")
        return self

    @property
    def value(self) -> V:
        self._lifetime.check()
        return self._value

    @property
    def error(self) -> Exception | None:
        """Why `value` is not the stored one, or None. It is StoreReplaced until the key is read again after a restore.

        After any other ApiError, such as PermissionDenied, there are no more updates, and a loop raises it.
        """
        return self._error or (None if self._generation == self._client.backend.generation else StoreReplaced(0))

    def _current(self) -> V:
        return self.value

    async def _watch(self) -> None:
        try:
            async with outlasting(self._client.watch(self._key, start_revision=self._read_revision + 1)) as watch:
                async for event in watch:
                    self._update(event.kv if event.kind is EventKind.PUT else None)
        except WatchCompacted:
            page = await read_again(self._client, fresh(Get(self._key)))
            self._update(next(iter(page), None))
            self._read_revision, self._generation = page.revision, self._client.backend.generation

    def _update(self, kv: KeyValue | None) -> None:
        if kv == self._seen:
            return
        self._seen = kv
        try:
            self._value, self._error = self._decoded(kv), None
        except Exception as error:  # a codec may raise anything. Its message may quote the value, so it is not logged
            self._error = error
            problem = "was deleted" if kv is None else f"has an invalid value ({type(error).__name__})"
            LOG.warning(
                "key %r %s; its last valid value stays in use, but a new process cannot load it", self._key, problem
            )
        else:
            self._publish()

    def _decoded(self, kv: KeyValue | None) -> V:
        if kv is not None:
            return decoded(self._codec, kv)
        if self._default is None:
            raise KeyError(f"key {self._key!r} does not exist, and there is no default")
        return self._default
