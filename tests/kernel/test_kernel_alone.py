"""The kernel runs with its parts, the memory storage and Raft while every other package of the repository is blocked."""

import subprocess
import sys

from tests.build import REPOSITORY

PROGRAM = """
import sys

sys.modules.update(dict.fromkeys(sys.argv[1:]))  # None makes an import fail

import trio

from trimaran.api import messages as pb
from trimaran.api.call import InProcess
from trimaran.hooks.log import QuietLog
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.node import open_node


class Call(InProcess):
    metadata, cancelled = {}, False

    def __init__(self):
        self.results, self.result = trio.open_memory_channel(10)

    def reply(self, message):
        self.results.send_nowait(message)
        return True

    send = reply

    def fail(self, code, text):
        self.reply(text)


async def call(node, name, request):
    made = Call()
    node.methods["/etcdserverpb." + name].start(made, request.SerializeToString())
    return await made.result.receive()


async def main():
    config = NodeConfig(storage="memory", listen_client_urls=(), default_services=())
    async with open_node(config, log=QuietLog()) as node:
        watch = Call()
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k"))
        node.methods["/etcdserverpb.Watch/Watch"].start(watch).on_message(create.SerializeToString())
        await watch.result.receive()
        lease = pb.LeaseGrantResponse.FromString(await call(node, "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60))).ID
        await call(node, "KV/Put", pb.PutRequest(key=b"k", value=b"stored", lease=lease))
        print(pb.RangeResponse.FromString(await call(node, "KV/Range", pb.RangeRequest(key=b"k"))).kvs[0].value)
        print(pb.WatchResponse.FromString(await watch.result.receive()).events[0].kv.value)
        print(*sorted({path.split("/")[1].removeprefix("etcdserverpb.") for path in node.methods}))


trio.run(main)
"""


#: The parts, and their libraries.
NEEDED = "parts snapshot support"
#: The parts that are imported only on demand.
OPTIONAL_PARTS = "autojoin callers frontend_host shared_log tasks"


def test_kernel_runs_with_only_its_parts_memory_storage_and_raft(tmp_path):
    packages = {path.name for path in (REPOSITORY / "plugins").glob("*/trimaran_*")}
    blocked = sorted(packages - {f"trimaran_{name}" for name in (*NEEDED.split(), "memory", "raft")})
    blocked += [f"trimaran_parts.{name}" for name in OPTIONAL_PARTS.split()]
    assert {"trimaran_etcd", "trimaran_sqlite", "trimaran_tcp", "trimaran_rbac"} < set(blocked)
    command = [sys.executable, "-c", PROGRAM, *blocked]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    read, watched, services = done.stdout.splitlines()
    assert read == watched == "b'stored'"
    own = "trimaran.Encryption trimaran.Expiring trimaran.History trimaran.Members"
    assert services == f"Auth Cluster KV Lease Maintenance Watch {own}"
