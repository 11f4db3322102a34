"""Heavy requests do a bounded amount of work in each turn. The work is counted, not timed."""

import pytest

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.lib.server.pipeline.gated import install
from trimaran.api import messages as pb
from trimaran.api.long_message import PART_BYTES
from trimaran.hooks.wrapper import ForwardingState
from trimaran.member.base.quota import Semaphore
from trimaran.member.member import DROPPED_MAX
from trimaran.mvcc.key_counts import KeyCounts
from trimaran.mvcc.pending import SLICE_BYTES
from trimaran.mvcc.store import SLICE_KEYS, SLICE_RECORDS
from trimaran_memory.state import MemoryState

KV = "/etcdserverpb.KV/"
R = pb.RangeRequest
ALL = {"key": b"k", "range_end": b"l"}
#: (keys, bytes of a value)
MANY_SMALL, FEW_LARGE = (12_000, 8), (48, 500_000)


class CountedState(ForwardingState):
    records = size = 0

    def revision(self, main, sub):
        wire = self.inner.revision(main, sub)
        self._count([wire])
        return wire

    def revisions(self, start, limit):
        found = self.inner.revisions(start, limit)
        self._count([record.wire for record in found])
        return found

    def _count(self, wires):
        self.records += len(wires)
        self.size += sum(map(len, wires))


class PartsCall(PlainCall):
    """Takes a long response in parts, as the gRPC frontend does."""

    parts = ()

    def reply_long(self, message):
        self.parts = []
        while message.size:
            self.parts.append(message.take())
        self.reply(b"".join(self.parts))


class Loaded(PlainMember):
    """Every key has two versions. `old` is the revision at which all had the first."""

    def __init__(self, keys, value_bytes):
        super().__init__(store=CountedState(MemoryState()))
        self.keys, self.value_bytes = keys, value_bytes
        self.fill(b"1")
        self.old = self.member.store.revision
        self.fill(b"2")

    def fill(self, byte):
        each = 100 if self.value_bytes < 1000 else 1
        for first in range(0, self.keys, each):
            puts = [pb.PutRequest(key=b"k%06d" % n, value=byte * self.value_bytes) for n in range(first, first + each)]
            self.call(KV + "Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))

    def begin(self, path, request):
        self.store.records = self.store.size = 0
        call = PartsCall(path)
        self.methods[path].start(call, request.SerializeToString())
        return call

    def turns(self, until):
        """Run turns until the condition holds, and check how much each reads. Returns their number."""
        count = 0
        while True:
            assert self.store.records <= 2 * SLICE_RECORDS
            assert self.store.size <= 4 * (SLICE_BYTES + self.value_bytes)
            self.store.records = self.store.size = 0
            if until():
                return count
            self.member.pump()
            if (write := self.member.take_log_write()) is not None:
                self.member.log_written(write)
            self.commit()
            self.member.background()
            count += 1
            assert count < 10_000

    def finish(self, call):
        return self.turns(lambda: call.status is not None)


@pytest.fixture(params=[MANY_SMALL, FEW_LARGE], ids=["many small", "few large"])
def loaded(request):
    return Loaded(*request.param)


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("in_txn", [False, True])
def test_list_is_read_in_slices_and_sent_in_parts(loaded, is_old, in_txn):
    request = R(**ALL, revision=loaded.old if is_old else 0)
    if in_txn:
        call = loaded.begin(KV + "Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=request)] * 3))
    else:
        call = loaded.begin(KV + "Range", request)
    assert loaded.finish(call) >= loaded.keys // SLICE_KEYS - 1
    responses = [each.response_range for each in call.answer.responses] if in_txn else [call.answer]
    value = (b"1" if is_old else b"2") * loaded.value_bytes
    for response in responses:
        assert [(kv.key, kv.value) for kv in response.kvs] == [(b"k%06d" % n, value) for n in range(loaded.keys)]
    assert max(map(len, call.parts or call.sent)) <= 2 * PART_BYTES + loaded.value_bytes


@pytest.mark.parametrize(
    "fields",
    [
        {"count_only": True},
        {"limit": 10},
        {"keys_only": True},
        {"min_mod_revision": 1 << 40},
        {"sort_target": R.MOD, "sort_order": R.DESCEND, "limit": 1},
    ],
    ids=str,
)
def test_counting_filtering_and_sorting_take_many_turns(fields):
    loaded = Loaded(*MANY_SMALL)
    store = loaded.member.store
    store.index.key_counts = KeyCounts(store.revision)  # as after a restart: counting has to visit the keys
    call = loaded.begin(KV + "Range", R(**ALL, revision=loaded.old, **fields))
    assert loaded.finish(call) >= loaded.keys // SLICE_KEYS - 3
    assert call.answer.count == loaded.keys


def test_read_that_turns_out_long_holds_nothing_while_it_waits():
    loaded = Loaded(*FEW_LARGE)
    loaded.member.long_reads = Semaphore(1)
    request = R(**ALL, revision=loaded.old)
    running, waiting = loaded.begin(KV + "Range", request), loaded.begin(KV + "Range", request)
    read_before_waiting = loaded.store.records
    loaded.settle()
    assert running.sent == waiting.sent
    assert loaded.store.records == 2 * loaded.keys  # it has read its first records again
    assert read_before_waiting > 0


@pytest.mark.parametrize("limit", [1, 10])
def test_last_keys_of_a_long_range_need_no_further_turn(limit):
    loaded = Loaded(*MANY_SMALL)
    call = loaded.begin(KV + "Range", R(**ALL, limit=limit, sort_order="DESCEND"))
    assert [kv.key for kv in call.answer.kvs] == [b"k%06d" % (loaded.keys - 1 - back) for back in range(limit)]
    assert (call.answer.count, call.answer.more) == (loaded.keys, True)


def test_observer_sees_a_list_that_is_sent_in_parts():
    loaded = Loaded(*FEW_LARGE)
    port = install(loaded, "rbac")
    call = loaded.begin(KV + "Range", R(**ALL))
    loaded.finish(call)
    assert len(call.parts) > 1
    assert [event.revision for event in port.events] == [call.answer.header.revision]


def test_range_stream_reads_only_what_it_is_about_to_send(loaded):
    call = loaded.begin(KV + "RangeStream", R(**ALL, revision=loaded.old))
    loaded.finish(call)
    assert sum(len(each.range_response.kvs) for each in call.messages) == loaded.keys
    assert all(call.sent)


def test_compaction_hashes_and_removes_in_slices(loaded):
    for _ in range(2):  # the second one also hashes what the first has left
        revision = loaded.call(KV + "Put", pb.PutRequest(key=b"other")).header.revision
        loaded.begin(KV + "Compact", pb.CompactionRequest(revision=revision))
        assert loaded.turns(lambda at=revision: loaded.member.store.finished_compact_revision == at) > 3
    assert len(loaded.member.store.hashes) == 2


def test_compaction_waits_for_a_slow_state_store():
    loaded = Loaded(*MANY_SMALL)
    member = loaded.member
    loaded.begin(KV + "Compact", pb.CompactionRequest(revision=member.store.revision))
    loaded.turns(lambda: member.machine.compacting)
    while member.background():  # nothing is saved meanwhile
        pass
    assert DROPPED_MAX <= len(member.store.batch.dropped) < DROPPED_MAX + SLICE_RECORDS
    loaded.settle()
    assert not member.machine.compacting


def test_hash_is_computed_in_slices(loaded):
    call = loaded.begin("/etcdserverpb.Maintenance/HashKV", pb.HashKVRequest())
    assert loaded.finish(call) > 3
    assert call.answer.hash


def test_watch_catches_up_in_slices(loaded):
    call, stream = loaded.stream("/etcdserverpb.Watch/Watch")
    create = pb.WatchCreateRequest(**ALL, start_revision=loaded.old + 1, prev_kv=True)
    loaded.store.records = loaded.store.size = 0
    stream.on_message(pb.WatchRequest(create_request=create).SerializeToString())
    assert loaded.turns(lambda: not loaded.member.hub.behind) > 3
    assert sum(len(each.events) for each in call.messages) == loaded.keys
