"""A node returns unused space in the background."""

from dataclasses import replace

import pytest
import trio

from tests.kernel.member.plain import PlainMember
from tests.kernel.runtime.nodes import config
from tests.system.durability.nodes import PUT, QUIET, call, everything
from trimaran.api.messages import CompactionRequest, PutRequest
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StoreSize
from trimaran.hooks.wrapper import ForwardingState
from trimaran.member.base.config import MemberConfig
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.failure import NodeError
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import StoreWork
from trimaran_server.lifecycle import open_node
from trimaran_server.upkeep.reclaim import DEFRAGMENT_USED_BYTES_MAX, Reclaimer

MB = 1_000_000


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_store_shrinks_after_a_compaction_without_further_requests(tmp_path, storage):
    async def main():
        async with open_node(config(tmp_path, storage), log=QUIET) as node:
            for _ in range(45):
                await call(node, PUT, PutRequest(key=b"k", value=bytes(MB)))
            node.replica.flush_state()
            await call(node, "/etcdserverpb.KV/Compact", CompactionRequest(revision=46))
            with trio.fail_after(60):
                while node.member.machine.compacting or node.member.unsaved or node.member.stored_bytes > 4 * MB:
                    await trio.sleep(0.05)
            assert sum(file.stat().st_size for file in (tmp_path / "data").rglob("state*")) < 4 * MB
            assert await everything(node) == {b"k": bytes(MB)}

    trio.run(main)


def test_failed_sync_while_reclaiming_stops_an_idle_member(tmp_path):
    class Failing(ForwardingState):
        failed = False

        def size(self):
            return StoreSize(100 * MB, MB)

        def reclaim(self):
            self.failed = True
            raise StorageError("fsync failed")

        def commit(self, batch):
            if self.failed:
                raise StorageError("an earlier fsync failed")
            self.inner.commit(batch)

    memory = Plugins().storage("memory")
    failing = replace(memory, open_state=lambda options: Failing(memory.open_state(options)))

    async def main():
        with trio.fail_after(60):
            async with open_node(config(tmp_path, failing), log=QUIET):
                await trio.sleep_forever()

    with pytest.raises(NodeError, match="an earlier fsync failed"):
        trio.run(main)


class Rigid:
    """A store without `reclaim`, and what is around it: jobs run immediately."""

    def __init__(self, total, in_use, *, frees=True, error=None, **settings):
        self.plain = PlainMember(MemberConfig(**settings))
        self.metrics, self.stopwatch = self.plain.member.metrics, float
        self.sizes, self.frees, self.error, self.defragmentations = StoreSize(total, in_use), frees, error, 0
        self.measured(self.sizes)
        stores = StoreJobs(None, self, self, self, self)
        self.work = StoreWork(stores, Spool(None), self)
        Reclaimer(self.plain.member, stores, self.work, self.in_turn).start()

    def size(self):
        return self.sizes

    def defragment(self):
        self.defragmentations += 1
        if self.error:
            raise self.error
        if self.frees:
            self.sizes = StoreSize(self.sizes.in_use, self.sizes.in_use)

    def submit(self, job, done):
        try:
            result = job()
        except StorageError as error:
            result = error
        done(result)

    def in_turn(self, job):
        job()

    def measured(self, size):
        self.plain.member.measured(*size)


@pytest.mark.parametrize(
    ("total", "in_use", "options", "expected"),
    [
        (100 * MB, MB, {}, 1),
        (100 * MB, MB, {"auto_defragment": False}, 0),
        (100 * MB, MB, {"frees": False}, 1),
        (100 * MB, 60 * MB, {}, 0),
        (20 * MB, MB, {}, 0),
        (1000 * MB, DEFRAGMENT_USED_BYTES_MAX + 1, {}, 0),
    ],
)
def test_only_a_small_and_mostly_empty_store_is_defragmented_and_only_once(total, in_use, options, expected):
    rigid = Rigid(total, in_use, **options)
    rigid.plain.run(10)
    assert rigid.defragmentations == expected


def test_embedded_store_reclaims_space_in_a_run_of_less_than_a_second():
    rigid = Rigid(100 * MB, MB, is_embedded=True)
    rigid.plain.run(0.2)
    assert rigid.defragmentations == 1


def test_defragmentation_waits_for_a_snapshot():
    rigid = Rigid(100 * MB, MB)
    rigid.work.spooling = 1
    rigid.plain.run(5)
    assert rigid.defragmentations == 0
    rigid.work.spooling = 0
    rigid.plain.run(5)
    assert rigid.defragmentations == 1


def test_failed_defragmentation_is_retried_after_ten_minutes():
    rigid = Rigid(100 * MB, MB, error=StorageError("the disk is full"))
    rigid.plain.run(590)
    assert rigid.defragmentations == 1
    rigid.plain.run(20)
    assert rigid.defragmentations == 2
