"""An embedded client keeps its guarantees while its member installs a snapshot."""

from itertools import pairwise

import pytest
import trio

from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_testing.cluster import open_cluster
from trimaran_testing.recording import KeptLog

SHORT_LOG = {"snapshot_count": 10, "snapshot_catchup_entries": 0}


def encrypted_with_a_policy(folder):
    key = Key(bytes(KEY_BYTES))
    write_key_file(folder / "keys", KeyFile(key, (key,)))
    (folder / "policy.toml").write_text('[roles.nobody]\nusers = ["nobody"]\n')
    options = {
        "wrapper.encrypted": {"key_file": str(folder / "keys")},
        "authorizer.policy": {"file": str(folder / "policy.toml")},
    }
    return {"wrappers": ("encrypted",), "authorization": ("policy", "rbac"), "plugin_options": options}


@pytest.mark.parametrize("features", [lambda _: {}, encrypted_with_a_policy], ids=["plain", "encrypted, policy"])
def test_watch_and_reads_of_history_continue_across_a_snapshot(features, tmp_path):
    async def read_history(client, revision):
        while True:
            assert (await client.get("k", revision=revision, serializable=True)).value == b"first"
            await trio.lowlevel.checkpoint()

    async def main():
        log, settings = KeptLog(), SHORT_LOG | features(tmp_path)
        async with open_cluster(3, tmp_path, log=log, storage="sqlite", **settings) as cluster:
            behind = next(name for name, node in cluster.nodes.items() if not node.member.is_leader)
            writer = next(client for name, client in cluster.clients.items() if name != behind)
            client = cluster.clients[behind]
            first = (await client.put("k", b"first")).revision
            async with client.watch("k", start_revision=first + 1, prev_kv=True) as watch, trio.open_nursery() as tasks:
                cluster.net.isolate(behind, list(cluster.nodes))
                values = [b"first"]
                while (
                    cluster.leader.member.order.consensus.first_index
                    <= cluster.nodes[behind].member.order.last_index + 1
                ):
                    values.append(b"%d" % len(values))
                    await writer.put("k", values[-1])
                tasks.start_soon(read_history, client, first)
                cluster.net.heal()
                events = [await anext(watch) for _ in values[1:]]
                tasks.cancel_scope.cancel()
            assert [(event.prev_kv.value, event.kv.value) for event in events] == list(pairwise(values))
            assert "snapshot_received" in [name for name, _ in log.lines]

    trio.run(main)
