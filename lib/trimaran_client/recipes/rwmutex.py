"""A lock for many readers or one writer, granted in request order, so that no client starves.

Compatible with Go's recipe.RWMutex: the keys are `{name}/read/{unique}` and `{name}/write/{unique}`, in the order of
their revisions. A reader waits for the earlier writers, a writer for all earlier clients.

Source: etcd client/v3/experimental/recipes/rwmutex.go.
"""

from __future__ import annotations

from datetime import timedelta
from types import TracebackType

from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import KeyLike, encode_key
from trimaran_client.keys.namespace import unwrapped
from trimaran_client.locks.claim import Claim
from trimaran_client.locks.claim_request import enter_unique
from trimaran_client.locks.deadline import waiting_for
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.mutex import LockLost
from trimaran_client.locks.session import BaseSession, inner_session


class RWMutex(Named):
    """`async with rwmutex.read() as share:` or `async with rwmutex.write() as lock:`, in any number of tasks.

    A read lock cannot become a write lock, or the reverse: a task that holds one and waits for the other waits forever.
    """

    def __init__(self, session: BaseSession, name: KeyLike) -> None:
        check_async(session)
        self.session = session
        self._prefix = encode_key(name) + b"/"

    def _shown_name(self) -> bytes:
        return self._prefix[:-1]

    def read(self, *, timeout_s: float | timedelta | None = None) -> Hold:
        """Return a shared hold. Entering may raise TimeoutError, SessionLost or LockLost, and then leaves no key."""
        return Hold(self.session, self._prefix, "read", seconds(timeout_s))

    def write(self, *, timeout_s: float | timedelta | None = None) -> Hold:
        """Return an exclusive hold. Entering raises the same errors as `read`."""
        return Hold(self.session, self._prefix, "write", seconds(timeout_s))


class Hold:
    """Holds the lock during its block.

    Gives the Claim: `held`, `lost`, `wait_lost()`, `check()`, `cancel_on_loss()`.
    """

    def __init__(self, session: BaseSession, prefix: bytes, kind: str, timeout_s: float | None) -> None:
        self._session = inner_session(session)
        self._prefix = prefix
        self._kind = kind
        self._timeout_s = timeout_s
        self._claim: InnerClaim | None = None

    async def __aenter__(self) -> Claim:
        if self._claim is not None:
            raise RuntimeError(f"a {self._kind} lock can be entered only once")
        what = f"{self._kind} lock {self._prefix[:-1].decode(errors='backslashreplace')}"
        client, earlier = self._session.client, self._prefix + (b"write" if self._kind == "read" else b"")
        async with waiting_for(self._timeout_s, f"{what} was not acquired", client, self._prefix) as ends_at:
            claim = await enter_unique(self._session, self._prefix + self._kind.encode(), LockLost, what)
            await claim.wait_or_leave(earlier, ends_at, "mod_revision")
            self._claim = claim
        return Claim(claim)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._claim is not None
        await self._claim.end_block(error)


def target_and_kind(hold: Hold) -> tuple[object, str]:
    """What it holds, across all views of its client."""
    return unwrapped(hold._session.client.backend, hold._prefix), hold._kind
