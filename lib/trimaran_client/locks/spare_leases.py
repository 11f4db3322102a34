"""Makes locks and jobs that follow each other quickly cheaper, by passing a lease from one to the next.

A lock normally takes four writes: grant a lease, put the key, delete it, and revoke the lease. On a spare lease, it takes two.

A lease retires soon after it was granted, or when its client closes: one with a TTL of 60 s is reused for 6 s. So each user
starts with nearly the whole TTL, and an idle client renews nothing. A lease is kept only if uses follow each other that quickly.

Invariant: a lease has one user at a time, so revoking it still ends exactly one lock or job. Threads take and return
leases without a lock, because a signal handler may interrupt them at any point, and may call the client.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import Context
from math import inf
from typing import Final, cast

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import CALL_METADATA, Backend
from trimaran_client.keys.namespace import NamespaceBackend
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.leasing import HeldLease
from trimaran_client.life.closing import Life, life_of
from trimaran_client.life.tasks import Stage, Tasks, spawn
from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.process.log_relay import LOG

#: A lease retires after this share of its TTL, or after REUSE_S_MAX.
REUSE_SHARE: Final = 0.1
REUSE_S_MAX: Final = 6.0
#: A claim that ends sooner needs no task. Its watch misses nothing, because it starts at the claim's revision.
UNWATCHED_S: Final = 0.01


class ReusableLease(HeldLease):
    """A lease that its user either passes on or exits. It has a `keeper` if it was ever usable."""

    keeper: LeaseKeeper

    def __init__(self, backend: Backend, ttl_s: int) -> None:
        super().__init__(_without_namespaces(backend), ttl_s, 0, revoke=True)
        self.pool = _pool(backend, ttl_s)
        self._retires_at = -inf
        self._user: dict[None, object] = {}  # `setdefault` is an atomic compare-and-set

    async def __aenter__(self) -> HeldLease:
        began = lease_expiry.now()
        await super().__aenter__()
        life = life_of(self._backend)
        # In the last stage of a close, nothing would stop a new keeper.
        may_be_reused = self.pool is not None and life.tasks_end_at == inf
        if not may_be_reused:
            return self
        follows_quickly = _note_use(life, self.ttl_s, began)
        if follows_quickly:
            self._retires_at = began + _reuse_s(self.ttl_s)
            self.keeper = _keeper_of(life) or LeaseKeeper(life)
            self.keeper.retire_after(self, self._retires_at - lease_expiry.now())
        return self

    @property
    def is_usable(self) -> bool:
        return lease_expiry.now() < self._retires_at and not self.lost

    def take(self, user: object) -> bool:
        """Become its user, unless it has another. Can be repeated."""
        return self._user.setdefault(None, user) is user

    def pass_on(self, user: object) -> bool:
        """Offer it to the next user. False if it has retired, so that this one must exit it. Can be repeated."""
        if self.take(user) and self.is_usable:
            self._user.clear()
            self.keeper.idle.setdefault(self.pool, {})[self] = None
        return self.is_usable or not self.take(user)  # the keeper may have just found it in use

    def retire(self) -> None:
        self._retires_at = -inf

    async def revoke_idle(self) -> None:
        with anyio.move_on_after(GRACE_S), suppress(ApiError):  # it has no keys, and expires anyway
            await self._held().stop(revoke=True)


class LeaseKeeper:
    """The one task of a client with usable leases. It retires them, and starts the tasks of claims that last.

    Implements closing.Stoppable. Any thread may change `idle` and `unwatched`.
    """

    drain_s = GRACE_S

    def __init__(self, life: Life) -> None:
        #: Ordered sets, by pool. They are only hints: `take` decides.
        self.idle: dict[Hashable, dict[ReusableLease, None]] = {}
        #: The function that starts each claim's tasks, and when it is due. Removing it first prevents the call.
        self.unwatched: dict[Callable[[], None], float] = {}
        #: Unless this is set, `wake` must follow an addition to `unwatched`.
        self.is_polling = False
        self.ended = anyio.Event()
        self._retiring: list[tuple[float, int, ReusableLease]] = []
        self._sleeping = anyio.CancelScope()
        self.life = life
        spawn(self._run, Context(), self.request_stop, stage=Stage.FIRST)
        life.lease_keeper = self
        life.workers[self] = None

    def retire_after(self, lease: ReusableLease, delay_s: float) -> None:
        heapq.heappush(self._retiring, (anyio.current_time() + delay_s, lease.id, lease))
        self.wake()

    def wake(self) -> None:
        self.is_polling = True
        self._sleeping.cancel()

    def request_stop(self) -> None:
        if self.life.lease_keeper is self:  # a later lease may have started another
            self.life.lease_keeper = None
        self._retiring = sorted((-inf, lease_id, lease) for _, lease_id, lease in self._retiring)
        self.wake()

    interrupt = request_stop

    async def _run(self) -> None:
        revocations = Tasks()
        try:
            while self._retiring:
                poll_at = anyio.current_time() + UNWATCHED_S if self.is_polling else inf
                with anyio.CancelScope(deadline=min(poll_at, self._retiring[0][0])) as self._sleeping:
                    await anyio.sleep_forever()
                self._retire_due(revocations)
                is_ending = not self._retiring  # then no claim can be left for later
                self._watch_due(inf if is_ending else lease_expiry.now())
                if anyio.current_time() >= poll_at:
                    self.is_polling = False  # first, so that a thread that adds a claim now wakes this task
                    self.is_polling = bool(self.unwatched)
            self.request_stop()
            await revocations.wait()
        except Exception:
            LOG.exception("the task that retires leases has failed")
        finally:
            self.request_stop()
            del self.life.workers[self]
            self.ended.set()

    def _retire_due(self, revocations: Tasks) -> None:
        while self._retiring and self._retiring[0][0] <= anyio.current_time():
            _, _, lease = heapq.heappop(self._retiring)
            lease.retire()
            self.idle.get(lease.pool, {}).pop(lease, None)
            if not self.idle.get(lease.pool):
                self.idle.pop(lease.pool, None)
            if lease.take(self):  # otherwise its user revokes it
                revocations.start_soon(lease.revoke_idle)

    def _watch_due(self, now: float) -> None:
        for start, due_at in self.unwatched.copy().items():
            if due_at > now:
                continue
            if self.unwatched.pop(start, None) is not None:  # otherwise its block has just ended
                start()


def _keeper_of(life: Life) -> LeaseKeeper | None:
    return cast("LeaseKeeper | None", life.lease_keeper)


def spare_lease(backend: Backend, ttl_s: int, life: Life) -> ReusableLease | None:
    """Find an idle lease of the client in that event loop. The caller must still `take` it."""
    keeper = _keeper_of(life)
    if keeper is None:
        return None
    with suppress(KeyError):  # none is left
        while True:
            lease, _ = keeper.idle[_pool(backend, ttl_s)].popitem()
            if lease.is_usable:
                _note_use(life, lease.ttl_s, lease_expiry.now())
                return lease
    return None


def _without_namespaces(backend: Backend) -> Backend:
    while type(backend) is NamespaceBackend:
        backend = backend.inner
    return backend


def _pool(backend: Backend, ttl_s: int) -> Hashable:
    """Identifies the uses that can share a lease. None with metadata, which may name another user."""
    if CALL_METADATA.get():
        return None
    return id(_without_namespaces(backend)), ttl_s, backend.generation


def _reuse_s(ttl_s: int) -> float:
    return min(REUSE_SHARE * ttl_s, REUSE_S_MAX)


def _note_use(life: Life, ttl_s: int, now: float) -> bool:
    """Record a use of a lease with this TTL, and return whether it closely follows another."""
    busy = {each: until for each, until in life.busy_until.items() if until > now}
    life.busy_until = busy | {ttl_s: now + _reuse_s(ttl_s)}
    return ttl_s in busy
