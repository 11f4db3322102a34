"""The kernel alone: three replicas with chosen storage, transport and auth plugins, and no server or client.

It uses the kernel's internals, which may change with any release.

Run it: python docs/examples/replicas_alone.py FIRST_OF_THREE_PORTS
"""

# ruff: noqa: T201 - it is run to be read

import sys
from functools import partial
from types import SimpleNamespace

import trio

from trimaran.api import messages as pb
from trimaran.api.needs import Needs
from trimaran.api.put import encode_put, parse_put
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import QuietLog
from trimaran.member.access.authorization import Query, authorize
from trimaran.member.waits import proposal
from trimaran.runtime.access.policy import Policies
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.waiting import run_steps, wait_for
from trimaran.runtime.replica import open_replica, opened_stores
from trimaran.state.entry import Kind

URLS = {name: [f"tcp://127.0.0.1:{port}"] for port, name in enumerate("abc", int(sys.argv[1]))}
CLUSTER = ",".join(f"{name}={url}" for name, [url] in URLS.items())
PLUGINS = {"storage": "memory", "auth_callers": ["certificate"], "authorization": ["rbac"]}
#: root may do everything, and eve nothing.
USERS = [
    (Kind.USER_ADD, pb.AuthUserAddRequest(name="root")),
    (Kind.USER_ADD, pb.AuthUserAddRequest(name="eve")),
    (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root")),
    (Kind.AUTH_ENABLE, pb.AuthEnableRequest()),
]


async def run_replica(name, started):
    urls = {"listen_peer_urls": URLS[name], "initial_advertise_peer_urls": URLS[name], "initial_cluster": CLUSTER}
    config, plugins, log = NodeConfig(name=name, **urls, **PLUGINS), Plugins(), QuietLog()
    async with (
        Policies(log).opened(config, plugins) as policies,
        opened_stores(config, plugins, log) as stores,
        open_replica(config, plugins, stores, policies) as replica,
    ):
        await replica.start()  # waits for a leader
        await started.send(replica)
        await trio.sleep_forever()


async def put(replica, user, key, value):
    """A frontend would take the caller's name from a verified certificate."""
    call, body = SimpleNamespace(peer=user, common_name=user, metadata={}), encode_put(key, value)
    needs = Needs("put")
    needs.add_operation(parse_put(body))
    ruling = await run_steps(authorize(replica.access, Query(call, needs, partial(replica.access.catch_up, call))))
    error = ruling.error or (await wait_for(proposal(replica.member, Kind.PUT, body, ruling.who))).error
    print(f"{user}: {error or 'OK'}")


async def main():
    started, replicas = trio.open_memory_channel(0)
    async with trio.open_nursery() as nursery:
        for name in URLS:
            nursery.start_soon(run_replica, name, started)
        first, second, third = [await replicas.receive() for _ in URLS]
        for kind, request in USERS:
            await wait_for(proposal(first.member, kind, request.SerializeToString()))
        await put(first, "root", b"greeting", b"hello")
        await wait_for(second.member.read)  # until it knows that authentication is on, it does not identify callers
        await put(second, "eve", b"greeting", b"goodbye")
        await wait_for(third.member.read)  # until it has every acknowledged write
        print(pb.KeyValue.FromString(third.member.store.get(b"greeting")).value)
        nursery.cancel_scope.cancel()


trio.run(main)
