"""Every public call ends at its deadline, with a DeadlineExceeded that has a message."""

import inspect
import pickle
from contextlib import AsyncExitStack, suppress
from functools import partial

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.proxy import Proxy
from trimaran import Get, errors, recipes
from trimaran.api import messages as pb
from trimaran_client import JSON, Alarm, AlarmKind, CallOptions, Client, CodecView, Permission
from trimaran_client.admin.auth import Auth
from trimaran_client.admin.cluster import Cluster
from trimaran_client.admin.maintenance import Maintenance
from trimaran_client.calls.backend import View
from trimaran_client.data.requests import Txn

pytestmark = pytest.mark.anyio

TIMEOUT_S, NEVER_S = 0.05, 3600


async def take(client, enter):
    await recipes.WorkQueue(client, "q").enqueue(b"")
    return await enter(recipes.WorkQueue(client, "q", ttl_s=NEVER_S).take())


async def session(client, enter):
    return await enter(client.session(ttl_s=NEVER_S))


async def free_lock(client, enter):
    return (await session(client, enter)).lock("l")


async def double_barrier(client, enter):
    return recipes.DoubleBarrier(await session(client, enter), "b", 1)


async def entered(make, client, enter):
    return await enter(await make(client, enter))


#: How to get an object of each class, while the server still responds. All of its coroutine methods are called.
OWNERS = {
    Client: lambda client, _: client,
    Auth: lambda client, _: client.auth,
    Cluster: lambda client, _: client.cluster,
    Maintenance: lambda client, _: client.maintenance,
    CodecView: lambda client, _: client.typed(JSON),
    recipes.Barrier: lambda client, _: recipes.Barrier(client, "b"),
    recipes.Cache: lambda client, enter: enter(recipes.Cache(client, "k")),
    recipes.DoubleBarrier: double_barrier,
    recipes.Election: lambda client, _: client.election("e"),
    recipes.EndpointManager: lambda client, _: recipes.EndpointManager(client, "k"),
    recipes.Job: take,
    recipes.Leadership: lambda client, enter: enter(client.election("e").campaign(b"", ttl_s=NEVER_S)),
    recipes.Mutex: free_lock,
    recipes.PriorityQueue: lambda client, _: recipes.PriorityQueue(client, "q"),
    recipes.Queue: lambda client, _: recipes.Queue(client, "q"),
    recipes.WorkQueue: lambda client, _: recipes.WorkQueue(client, "q"),
}
#: These wait without a limit, as the manual says, or are not for programs.
UNLIMITED = {"wait_lost", "wait_revision", "wait_change", "defragment", "aclose", "end_block", "Leadership.leave"}
#: By the name of the parameter. Any other gets a key.
ARGUMENTS = {
    **dict.fromkeys(("revision", "ttl_s", "lease_id", "member_id", "priority"), 1),
    "value": b"v",
    "job_id": f"{1:020}-00000000",
    "request": Get("k"),
    "op": Get("k"),
    "time": "1m",
    "peer_urls": ["http://127.0.0.1:1"],
    "permission": Permission.readwrite("k"),
    "alarm": Alarm(1, AlarmKind.NOSPACE),
    "endpoint": recipes.Endpoint("a"),
    "updates": [recipes.Deleted(b"k/1")],
}
STATUS = "/etcdserverpb.Maintenance/Status", pb.StatusRequest(), pb.StatusResponse


def call_method(name, owner):
    method = getattr(owner, name)
    parameters = inspect.signature(method).parameters.values()
    required = [each for each in parameters if each.default is each.empty and each.kind is each.POSITIONAL_OR_KEYWORD]
    return method(*(ARGUMENTS.get(each.name, "k/1") for each in required))


def of_client(call):
    return OWNERS[Client], call


def entering(make):
    return of_client(lambda client: make(client).__aenter__())


def exiting(make):
    async def prepare(client, _):
        await recipes.WorkQueue(client, "q").enqueue(b"")
        block = make(client)
        await block.__aenter__()
        return block

    return prepare, lambda block: block.__aexit__(None, None, None)


WAITS = {
    "lock": lambda client, **wait: client.lock("l", **wait),
    "semaphore": lambda client, **wait: client.semaphore("s", 1, **wait),
    "campaign": lambda client, **wait: client.election("e").campaign(b"", **wait),
    "take": lambda client, **wait: recipes.WorkQueue(client, "q", ttl_s=NEVER_S).take(**wait),
}
BLOCKS = {**WAITS, "lease": lambda client: client.lease(NEVER_S), "session": lambda client: client.session()}
CALLS = {
    **{
        f"{cls.__name__}.{name}": (prepare, partial(call_method, name))
        for cls, prepare in OWNERS.items()
        for name, method in vars(cls).items()
        if inspect.iscoroutinefunction(method) and name[0] != "_" and not {name, f"{cls.__name__}.{name}"} & UNLIMITED
    },
    "WorkQueue.enqueue_once": of_client(lambda client: client.work_queue("q").enqueue_once("k", b"", within_s=60)),
    "Client.call": of_client(lambda client: client.call(*STATUS)),
    "Auth.user_add": of_client(lambda client: client.auth.user_add("u", "p")),
    "CodecView.put": of_client(lambda client: client.typed(JSON).put("k", 1)),
    "CodecView.put_if_missing": of_client(lambda client: client.typed(JSON).put_if_missing("k", 1)),
    "CodecView.compare_and_set": of_client(lambda client: client.typed(JSON).compare_and_set("k", 1, 2)),
    "Mutex.release": (partial(entered, free_lock), recipes.Mutex.release),
    "DoubleBarrier.leave": (partial(entered, double_barrier), recipes.DoubleBarrier.leave),
    "put with a TTL": of_client(lambda client: client.put("k", b"", ttl_s=5)),
    "get at a time": of_client(lambda client: client.get("k", at="1m")),
    "scan": of_client(lambda client: anext(client.scan("k"))),
    "observe": of_client(lambda client: anext(client.election("e").observe())),
    "stm": of_client(lambda client: recipes.stm(client, lambda txn: txn.get("k"))),
    "ordered read": of_client(lambda client: recipes.ordered(client).get("k")),
    "leased read": (lambda client, enter: enter(recipes.leasing(client, "l/")), lambda client: client.get("k")),
    "leased write": (lambda client, enter: enter(recipes.leasing(client, "l/")), lambda client: client.put("k", b"")),
    "enter read lock": (session, lambda held: recipes.RWMutex(held, "l").read().__aenter__()),
    "enter resume": (session, lambda held: held.election("e").resume().__aenter__()),
    "enter cache": entering(lambda client: recipes.Cache(client, "k")),
    "enter call_stream": entering(lambda client: client.call_stream(*STATUS)),
    "enter history": entering(lambda client: client.history("k")),
    "enter leasing": entering(lambda client: recipes.leasing(client, "l/")),
    "enter live": entering(lambda client: client.typed(JSON).live("k")),
    "enter resolver": entering(lambda client: recipes.EndpointManager(client, "k").resolver()),
    "enter revert": entering(lambda client: client.revert("k", to_revision=1)),
    **{f"enter {name}": entering(make) for name, make in BLOCKS.items() if name != "take"},
    **{f"exit {name}": exiting(make) for name, make in BLOCKS.items()},
    # These have only their own timeout.
    **{f"timed {name}": entering(partial(make, timeout_s=TIMEOUT_S)) for name, make in WAITS.items()},
    "timed acquire": (free_lock, lambda lock: lock.acquire(timeout_s=TIMEOUT_S)),
    "timed barrier": (OWNERS[recipes.Barrier], lambda barrier: barrier.wait(timeout_s=TIMEOUT_S)),
    "timed dequeue": (OWNERS[recipes.Queue], lambda queue: queue.dequeue(timeout_s=TIMEOUT_S)),
}
#: A second class that the error must have, because programs catch these timeouts by it.
ALSO = {
    **dict.fromkeys(("Mutex.release", "Leadership.resign", "Job.release", "exit lock"), TimeoutError),
    **dict.fromkeys(("timed acquire", "timed barrier", "timed lock", "timed semaphore"), TimeoutError),
    "timed dequeue": recipes.QueueEmpty,
}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.long
@pytest.mark.parametrize("name", CALLS)
async def test_call_to_a_server_that_never_responds_ends_at_its_deadline(trimaran_url, monkeypatch, name):
    """All other limits are out of reach, so nothing else can end the call. The server never gets the request."""
    monkeypatch.setattr("trimaran_client.locks.deadline.WAIT_DEADLINE_S_MIN", 0)
    monkeypatch.setattr("trimaran_client.locks.deadline.GRACE_S", 0)
    monkeypatch.setattr("trimaran_client.life.detached.CLEAN_UP_S", 0)  # for closing
    monkeypatch.setattr("trimaran_client.calls.outage.CLEAN_UP_S", NEVER_S)
    prepare, call = CALLS[name]
    limits = dict.fromkeys(("timeout_s", "dial_timeout_s", "keepalive_interval_s"), NEVER_S)
    with Proxy(int(trimaran_url.rpartition(":")[2])) as proxy, anyio.fail_after(SOON_S):
        async with trimaran.connect(proxy.url, **limits) as connected:
            await connected.get("k")
            backend, blocks = View(connected.namespace(f"timeouts/{name}/").backend), AsyncExitStack()
            owner = prepare(Client(backend), blocks.enter_async_context)
            owner = await owner if inspect.isawaitable(owner) else owner
            hurried = backend.inner.using(CallOptions(TIMEOUT_S))
            if not name.startswith("timed"):
                backend.inner = hurried
            proxy.stall()
            with pytest.raises(errors.DeadlineExceeded, match=r"\w") as raised:
                await call(owner)
            assert isinstance(raised.value, ALSO.get(name, errors.ApiError))
            assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)
            backend.inner = hurried
            with suppress(errors.DeadlineExceeded):
                await blocks.aclose()


class Outrun(View):
    """Responds promptly, but another client changes what a transaction compares just before it."""

    call_timeout_s = TIMEOUT_S

    async def do(self, op, *, endpoint=None):
        if isinstance(op, Txn):
            for compare in op.compare:
                await self.inner.do(trimaran.Put(compare.key, b"1"))
        return await self.inner.do(op)


async def add_one(txn):
    txn.put("k", await txn.get("k") + b"1")


RETRYING = {
    "increment": lambda client: client.increment("k"),
    "compare_and_set": lambda client: client.typed(JSON).compare_and_set("k", 1, 2),
    "enqueue": lambda client: recipes.Queue(client, "q").enqueue(b""),
    "enqueue with a priority": lambda client: recipes.PriorityQueue(client, "q").enqueue(b"", 1),
    "stm": lambda client: recipes.stm(client, add_one, attempts_max=10**9),
}


@pytest.mark.parametrize("name", RETRYING)
async def test_deadline_covers_the_retries_of_a_call(trimaran_url, name):
    async with trimaran.connect(trimaran_url) as connected:
        client = connected.namespace(f"retries/{name}/")
        await client.put("k", b"1")
        with anyio.fail_after(SOON_S), pytest.raises(errors.DeadlineExceeded, match=r"\w"):
            await RETRYING[name](Client(Outrun(client.backend)))
