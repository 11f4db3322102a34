"""A host whose cluster version is newer than its clients' hands the store back at theirs."""

import pytest
import trio

import trimaran
from trimaran.state.version import VERSIONS, Version
from trimaran_host import rollback
from trimaran_host.shared.releases import CLUSTER_VERSIONS
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms

NEWER = Terms(trimaran.__version__, {})
OLDER = Terms(max(CLUSTER_VERSIONS), {})
NEWER_VERSION = VERSIONS[-1]
OLDER_VERSION = Version(*CLUSTER_VERSIONS[OLDER.version])


@pytest.mark.long
def test_rollback_is_cancelled_while_a_newer_process_has_joined(tmp_path, monkeypatch):
    async def reach(member, version):
        while member.storage_version != version:
            await trio.sleep(0.02)

    async def main():
        async with trimaran.open_node(data_dir=tmp_path) as client, trio.open_nursery() as nursery:
            member = client.node.member
            await reach(member, NEWER_VERSION)
            # The lock keeps the host from completing the rollback.
            with run.try_lock(run.join_lock):
                nursery.start_soon(rollback.wait_for_rollback, run, client.node, NEWER)
                await reach(member, OLDER_VERSION)
                newer_client = run.add_client(NEWER.digest)
            with newer_client:
                await reach(member, NEWER_VERSION)
                assert run.read_terms() == NEWER
        assert (member.storage_version, run.read_terms()) == (OLDER_VERSION, OLDER)

    monkeypatch.setattr(rollback, "_CLIENTS_POLL_S", 0.02)
    (run := RunDirectory(tmp_path)).create()
    run.write_terms(NEWER)
    with run.add_client(OLDER.digest):
        trio.run(main)


def test_downgrade_right_after_an_upgrade_is_not_taken_for_finished(tmp_path):
    """Until the upgrade is saved, the state store still has the older version."""

    async def main():
        async with trimaran.open_node(data_dir=tmp_path) as client:
            member = client.node.member
            await client.maintenance.downgrade_enable(str(OLDER_VERSION))
            await rollback.finish_downgrade(client.node)
            await client.maintenance.downgrade_cancel()
            while member.machine.version.current != NEWER_VERSION:
                await trio.lowlevel.checkpoint()
            assert member.storage_version == NEWER_VERSION
            await client.maintenance.downgrade_enable(str(OLDER_VERSION))
            await rollback.finish_downgrade(client.node)
            assert member.machine.version.current == OLDER_VERSION

    trio.run(main)
