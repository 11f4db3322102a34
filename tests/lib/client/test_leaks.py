"""Calls that are repeated or cancelled leave no lease, key or watch behind."""

from itertools import count

import anyio
import pytest

from tests.lib.client.ends import SOON_S
from trimaran import errors, recipes
from trimaran_client import JSON, Client, Permission
from trimaran_client.calls.backend import View
from trimaran_client.life.closing import life_of

pytestmark = pytest.mark.anyio

TTL_S = 3600


async def test_repeated_put_with_a_ttl_keeps_one_lease(own_end):
    async with own_end.open() as client:
        for _ in range(5):  # each client stands for a new process
            assert (await Client(client.backend).put("k", b"", ttl_s=TTL_S)).prev_kv is None
        for _ in range(5):
            await client.put("k", b"", ttl_s=TTL_S)
            await client.delete("k")
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(lambda: client.put("k", b"", ttl_s=TTL_S))
        kv = await client.get("k")
        assert await client.leases() == (kv.lease,)

        own = await client.lease_grant(TTL_S)
        await client.put("companion", b"", lease=kv.lease)
        await client.put("k", b"own", lease=own.id)
        assert (await client.put("k", b"", ttl_s=TTL_S, prev_kv=True)).prev_kv.value == b"own"
        assert {kv.lease, own.id} < set(await client.leases())


async def test_put_with_a_ttl_keeps_a_lease_that_is_used_outside_its_namespace_and_can_be_reverted(end):
    async with end.connect() as client:
        app = client.namespace(end.key("app/"))
        await app.put("k", b"", ttl_s=TTL_S)
        await client.put(end.key("other"), b"", lease=(await app.get("k")).lease)
        good = await app.put("k", b"good", ttl_s=TTL_S)
        await app.put("k", b"bad", ttl_s=TTL_S)
        async with client.revert(end.key(), prefix=True, to_revision=good.revision) as revert:
            await revert.apply()
        kv = await app.get("k")
        assert (kv.value, bool(kv.lease), bool(await client.get(end.key("other")))) == (b"good", True, True)


@pytest.mark.long
@pytest.mark.parametrize("own_end", ["trimaran"], indirect=True)
async def test_put_with_a_ttl_needs_only_the_permission_to_write(own_end):
    async with own_end.open() as admin:
        await admin.auth.role_add("w")
        await admin.auth.role_grant_permission("w", Permission.write("k"))
        for name in ("root", "w"):
            await admin.auth.user_add(name, "secret")
            await admin.auth.user_grant_role(name, name)
        await admin.auth.enable()
        async with own_end.connect(user="w", password="secret") as client:
            for _ in range(3):
                await client.put("k", b"", ttl_s=TTL_S)
            with pytest.raises(errors.PermissionDenied):
                await client.put("other", b"", ttl_s=TTL_S)
        async with own_end.connect(user="root", password="secret") as root:
            assert len(await root.leases()) == 1


class Cancelling(View):
    """Cancels the caller when request number `left` has been applied, before it gets the response."""

    def __init__(self, inner, left):
        super().__init__(inner)
        self.left, self.scope, self.watches, self.running = left, anyio.CancelScope(), set(), 0

    async def _respond(self, request):
        self.running += 1
        try:
            response = await request
            self.left -= 1
            if not self.left:
                self.scope.cancel()
                await anyio.sleep(0.001)
            return response
        finally:
            self.running -= 1

    async def call(self, path, request, *, endpoint=None):
        return await self._respond(self.inner.call(path, request))

    async def do(self, op, *, endpoint=None):
        return await self._respond(self.inner.do(op))

    async def watch(self, request):
        stream = await self.inner.watch(request)
        close = stream.close
        self.watches.add(stream)
        stream.close = lambda: self.watches.discard(stream) or close()
        return stream


async def use(block, body=None):
    async with block as value:
        if body is not None:
            await body(value)


USES = {
    "put": lambda client: client.put(f"kept/{client.backend.left}", b"", ttl_s=TTL_S),
    "lease": lambda client: use(client.lease(TTL_S), lambda lease: client.put("k", b"", lease=lease.id)),
    "lock": lambda client: use(client.lock("l", ttl_s=TTL_S)),
    "semaphore": lambda client: use(client.semaphore("s", 1, ttl_s=TTL_S)),
    "campaign": lambda client: use(client.election("e").campaign(b"", ttl_s=TTL_S)),
    "take": lambda client: use(recipes.WorkQueue(client, "kept/q", ttl_s=TTL_S).take()),
    "leasing": lambda client: use(recipes.leasing(client, "leasing/", ttl_s=TTL_S), lambda cached: cached.get("k")),
    "cache": lambda client: use(recipes.Cache(client, "k"), lambda cache: cache.get("k")),
    "live": lambda client: use(client.typed(JSON).live("kept/k")),
    "resolver": lambda client: use(recipes.EndpointManager(client, "t").resolver()),
    "history": lambda client: use(client.history("kept/k"), anext),
}


async def test_call_that_is_cancelled_at_any_request_leaves_nothing(own_end):
    async def leftovers():
        keys = [kv.key for kv in await client.get_prefix("") if not kv.key.startswith(b"kept/")]
        leases = set(await client.leases()) - {kv.lease for kv in await client.get_range("kept/0", "kept/:")}
        return keys or leases or backend.watches or backend.running

    async with own_end.open() as client:
        await client.put("kept/k", b"1")
        for name, call in USES.items():
            for number in count(1):
                await recipes.WorkQueue(client, "kept/q").enqueue(b"")
                backend = Cancelling(client.backend, number)
                with backend.scope:
                    await call(Client(backend))
                deadline = anyio.current_time() + SOON_S
                while left := await leftovers():
                    assert anyio.current_time() < deadline, f"{name}, cancelled at request {number}, left {left}"
                    await anyio.sleep(0.01)
                if backend.left > 0:
                    break


async def test_cancelled_put_with_a_ttl_leaves_no_unused_lease(own_end):
    async with own_end.open() as plain:
        client = Client(backend := Cancelling(plain.backend, 0))
        await client.put("k", b"", ttl_s=TTL_S)
        for number in (1, 2, 3):  # the grant, the put, and the check of the previous lease
            backend.left, backend.scope = number, anyio.CancelScope()
            with backend.scope:
                await client.put("k", b"", ttl_s=TTL_S)
            assert backend.scope.cancelled_caught
            await life_of(backend).close()
        assert len(await plain.leases()) == 1


class LatePut(View):
    """The first put times out, and is kept in `late`."""

    late = None

    async def do(self, op, *, endpoint=None):
        if self.late is None:
            self.late = op
            raise errors.Timeout
        return await self.inner.do(op)


async def test_put_that_is_applied_after_its_timeout_keeps_its_lease(own_end):
    async with own_end.open() as plain:
        client = Client(backend := LatePut(plain.backend))
        with pytest.raises(errors.Timeout):
            await client.put("k", b"late", ttl_s=TTL_S)
        await client.put("k", b"next", ttl_s=TTL_S)
        await plain.do(backend.late)
        assert (await plain.get("k")).value == b"late"
        await client.put("k", b"last", ttl_s=TTL_S)
        assert await plain.leases() == ((await plain.get("k")).lease,)


class SlowPuts(View):
    """The next `left` requests wait until their lease has ended."""

    left = 0

    async def do(self, op, *, endpoint=None):
        if self.left:
            self.left -= 1
            await self.inner.lease_revoke(op.lease)
        return await self.inner.do(op)


async def test_put_that_waits_longer_than_its_ttl_gets_a_new_lease(end):
    async with end.connect() as plain:
        client = Client(backend := SlowPuts(plain.backend))
        backend.left = 1
        await client.put(end.key("k"), b"", ttl_s=TTL_S)
        backend.left = 10
        with pytest.raises(errors.LeaseNotFound):
            await client.put(end.key("k"), b"", ttl_s=TTL_S)
        kv = await plain.get(end.key("k"))
        assert (kv.version, bool(kv.lease)) == (1, True)
