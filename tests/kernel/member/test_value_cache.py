"""Evicted values are read off the member's thread, only if they are needed, and never change a result."""

import pytest

from tests.kernel.member.plain import PlainMember
from tests.lib.server.metrics.scraping import scrape
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.client import open_node_blocking
from trimaran.hooks.storage import StorageError
from trimaran.member.parts.value_reads import SHORT_READS_MAX
from trimaran.mvcc.errors import MissingRecord
from trimaran.mvcc.values import is_stub
from trimaran.state.machine import Machine
from trimaran_sqlite import SqliteState

KV = "/etcdserverpb.KV/"
KEYS, VALUE_BYTES = 300, 1000
ALL = {"key": b"k", "range_end": b"l"}


def value(number):
    return b"%d" % (number % 10) * VALUE_BYTES


class Cached(PlainMember):
    """Has space for about ten values. Its reads on a thread wait in `jobs`; `blocking` counts those on the member's."""

    def __init__(self, cache_bytes=11 * VALUE_BYTES):
        super().__init__(cache_bytes=cache_bytes)
        self.jobs, self.blocking = [], 0
        self.member.value_reads.read_records = lambda *job: self.jobs.append(job)
        for number in range(KEYS):
            self.put(b"k%03d" % number, value(number))
        self.member.store.pending._view = self

    def revision(self, main, sub):
        self.blocking += 1
        return self.store.revision(main, sub)

    def revisions(self, start, limit):
        return self.store.revisions(start, limit)

    def put(self, key, data):
        return self.call(KV + "Put", pb.PutRequest(key=key, value=data))

    def run_job(self):
        positions, done = self.jobs.pop(0)
        done([self.store.revision(*each) for each in positions])
        self.settle()

    def read_disk(self):
        self.settle()
        while self.jobs:
            self.run_job()

    def read(self, path, request):
        call = self.start(KV + path, request)
        self.read_disk()
        assert call.status == (0, "")
        return call.messages

    def compact(self):
        self.call(KV + "Compact", pb.CompactionRequest(revision=self.member.store.revision))

    def is_cached(self, key):
        return not is_stub(self.member.store.peek(key))


READS = {
    "one key": ("Range", pb.RangeRequest(key=b"k001")),
    "one key with a filter": ("Range", pb.RangeRequest(key=b"k001", min_mod_revision=1)),
    "an old revision": ("Range", pb.RangeRequest(**ALL, revision=100)),
    "a list": ("Range", pb.RangeRequest(**ALL)),
    "sorted by value": ("Range", pb.RangeRequest(**ALL, sort_target="VALUE", sort_order="DESCEND", keys_only=True)),
    "a transaction": ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(**ALL, limit=50))])),
    "a stream": ("RangeStream", pb.RangeRequest(**ALL)),
}


@pytest.mark.parametrize("name", READS)
def test_read_waits_for_the_disk_while_others_are_served(name):
    plain = Cached()
    call = plain.start(KV + READS[name][0], READS[name][1])
    plain.settle()
    assert plain.call(KV + "Range", pb.RangeRequest(key=b"k299")).kvs[0].value == value(299)
    assert call.status is None
    plain.read_disk()
    assert call.messages == Cached(1 << 30).read(*READS[name])
    assert plain.blocking == 0


def test_counts_keys_and_comparisons_of_revisions_read_no_values():
    plain = Cached()
    assert plain.call(KV + "Range", pb.RangeRequest(**ALL, count_only=True)).count == KEYS
    assert plain.call(KV + "Range", pb.RangeRequest(key=b"k000", keys_only=True)).kvs[0].key == b"k000"
    newest = plain.call(KV + "Range", pb.RangeRequest(**ALL, keys_only=True, sort_target="MOD", sort_order="DESCEND"))
    assert [each.key for each in newest.kvs] == [b"k%03d" % number for number in reversed(range(KEYS))]
    compare = [pb.Compare(**ALL, target="VERSION", version=1), pb.Compare(key=b"k000", target="MOD", mod_revision=2)]
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"k000", ignore_lease=True))
    assert plain.call(KV + "Txn", pb.TxnRequest(compare=compare, success=[put])).succeeded
    assert plain.call(KV + "DeleteRange", pb.DeleteRangeRequest(**ALL)).deleted == KEYS
    assert (plain.member.metrics.value_misses, plain.blocking, plain.jobs) == (0, 0, [])


def test_page_of_a_sorted_list_reads_only_its_own_values():
    plain = Cached()
    plain.read("Range", pb.RangeRequest(**ALL, limit=3, sort_target="CREATE", sort_order="ASCEND"))
    assert plain.member.metrics.value_misses == 3


def test_hot_key_survives_lists_and_writes():
    plain = Cached()
    for number in range(100):
        plain.read("Range", pb.RangeRequest(key=b"k000"))
        plain.put(b"other%d" % number, value(0))
    assert plain.member.metrics.value_misses == 1
    plain.read("Range", pb.RangeRequest(**ALL))
    plain.read("RangeStream", pb.RangeRequest(**ALL))
    assert plain.is_cached(b"k000")
    assert plain.is_cached(b"other99")


def test_values_that_a_list_has_cached_are_evicted_before_the_hot_ones():
    plain = Cached()
    plain.call(KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k280", range_end=b"l"))
    plain.read("Range", pb.RangeRequest(key=b"k200"))
    plain.read("Range", pb.RangeRequest(**ALL))
    assert plain.is_cached(b"k005")
    for number in range(5):
        plain.put(b"other%d" % number, value(0))
    assert plain.is_cached(b"k200")


def test_short_read_does_not_wait_for_the_long_ones():
    plain = Cached()
    while not plain.member.long_reads.full:
        list(plain.member.long_reads.take())
    (response,) = plain.read("Range", pb.RangeRequest(**ALL, limit=50))
    assert len(response.kvs) == 50


@pytest.mark.parametrize("compactions", [1, 10])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_long_read_that_compactions_overtake_never_blocks_the_member(in_transaction, compactions):
    plain, listing = Cached(), pb.RangeRequest(**ALL)
    for first in range(0, 1000, 100):
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"km%d" % n, value=b"v")) for n in range(first, first + 100)]
        plain.call(KV + "Txn", pb.TxnRequest(success=puts))
    as_txn = pb.TxnRequest(success=[pb.RequestOp(request_range=listing)])
    call = plain.start(KV + "Txn", as_txn) if in_transaction else plain.start(KV + "Range", listing)
    for _ in range(compactions):
        plain.put(b"other", b"")
        plain.compact()
        for positions, done in plain.jobs[:1]:
            del plain.jobs[0]
            done([plain.store.revision(*each) for each in positions])
    plain.read_disk()
    assert (call.status[0], plain.blocking) == (0 if compactions == 1 else errors.StatusCode.UNAVAILABLE, 0)


def test_unreadable_value_ends_its_call():
    plain = Cached()
    call = plain.start(KV + "Range", pb.RangeRequest(key=b"k001"))
    plain.revision = lambda *_: None
    plain.jobs.pop()[1]([None])
    assert call.status == (errors.NoLeader.code, errors.NoLeader.text)
    assert isinstance(plain.member.failure, MissingRecord)
    assert plain.start(KV + "Range", pb.RangeRequest(key=b"other", serializable=True)).status == call.status


def test_concurrent_reads_share_a_job():
    plain = Cached()
    calls = [plain.start(KV + "Range", pb.RangeRequest(key=b"k%03d" % number)) for number in range(50)]
    _, done = plain.jobs.pop()
    done([None])
    assert [len(positions) for positions, _ in plain.jobs] == [49]
    plain.read_disk()
    assert [call.answer.kvs[0].value for call in calls] == [value(number) for number in range(50)]


@pytest.mark.parametrize("name", ["one key", "one key with a filter", "a list", "a transaction"])
@pytest.mark.parametrize("change", ["put", "delete"])
def test_read_gets_the_new_state_if_its_record_is_compacted_meanwhile(name, change):
    plain = Cached()
    call = plain.start(KV + READS[name][0], READS[name][1])
    plain.settle()
    if change == "put":
        plain.put(b"k001", b"new")
    else:
        plain.call(KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k001"))
    plain.compact()
    plain.read_disk()
    assert call.messages == plain.read(*READS[name])


@pytest.mark.parametrize("name", ["one key", "a list", "a transaction"])
def test_read_during_the_installation_of_a_snapshot_waits_for_the_new_store(name):
    plain = Cached()
    expected = plain.read(*READS[name])
    for number in range(20):
        plain.read("Range", pb.RangeRequest(key=b"k1%02d" % number))
    call = plain.start(KV + READS[name][0], READS[name][1])
    plain.settle()
    plain.member.store.retire()
    positions, done = plain.jobs.pop()
    done([b"\x0a\x05other"] * len(positions))
    plain.run(0.3)
    plain.read_disk()
    assert call.status is None
    machine = Machine(plain.store)
    list(machine.load_slices())
    plain.member.adopt(machine)
    plain.run(0.3)
    assert call.messages == expected


def test_failed_job_is_repeated_on_the_members_thread():
    plain = Cached()
    call = plain.start(KV + "Range", pb.RangeRequest(key=b"k001"))
    plain.jobs.pop()[1](StorageError("too many open files"))
    assert (call.answer.kvs[0].value, plain.blocking) == (value(1), 1)


def test_list_that_would_not_fit_in_memory_is_refused_but_can_be_streamed():
    plain = Cached()
    plain.member.value_reads.response_bytes_max = 20 * VALUE_BYTES
    for number in range(20):
        plain.put(b"k%03d" % number, bytes(600_000))
    call = plain.start(KV + "Range", pb.RangeRequest(**ALL))
    plain.read_disk()
    assert call.status[0] == errors.StatusCode.RESOURCE_EXHAUSTED
    assert "in pages" in call.status[1]
    assert plain.member.long_reads.taken == plain.member.value_reads.held_bytes == 0
    assert sum(len(each.range_response.kvs) for each in plain.read(*READS["a stream"])) == KEYS


@pytest.mark.parametrize("name", READS)
def test_reads_that_are_cancelled_while_they_wait_for_the_disk_release_everything(name):
    """There are more than may run concurrently, so some of them wait for the others."""
    plain, (path, request) = Cached(), READS[name]
    reads = plain.member.value_reads
    calls = [plain.start(KV + path, request) for _ in range(SHORT_READS_MAX + 1)]
    plain.settle()
    assert plain.jobs
    for call in calls:
        call.cancel()
    later = plain.start(KV + path, request)
    plain.read_disk()
    assert later.messages == Cached(1 << 30).read(path, request)
    assert (reads.held_bytes, reads.short_reads.taken, plain.member.long_reads.taken) == (0, 0, 0)


def test_list_that_is_cancelled_halfway_releases_its_memory_and_reads_no_further():
    plain = Cached()
    reads = plain.member.value_reads
    for number in range(20):
        plain.put(b"k%03d" % number, bytes(600_000))
    call = plain.start(KV + "Range", pb.RangeRequest(**ALL))
    plain.settle()
    while not reads.held_bytes:
        plain.run_job()
    call.cancel()
    assert (reads.held_bytes, plain.member.long_reads.taken) == (0, 0)
    plain.run_job()
    assert (plain.jobs, call.sent) == ([], [])
    assert len(plain.read(*READS["a list"])[0].kvs) == KEYS


def test_stop_ends_the_waiting_reads():
    plain = Cached()
    calls = [plain.start(KV + path, request) for path, request in READS.values()]
    plain.settle()
    plain.member.stop(errors.Stopped())
    plain.read_disk()
    assert {call.status for call in calls} == {(errors.Stopped.code, errors.Stopped.text)}


def test_watcher_and_writer_get_the_evicted_previous_value():
    plain = Cached()
    watch, stream = plain.stream("/etcdserverpb.Watch/Watch")
    stream.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(**ALL, prev_kv=True)).SerializeToString())
    put = plain.start(KV + "Put", pb.PutRequest(key=b"k001", prev_kv=True))
    plain.start(KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k002"))
    plain.start(KV + "Compact", pb.CompactionRequest(revision=KEYS + 3))
    plain.settle()
    assert put.answer.prev_kv.value == value(1)
    assert [event.prev_kv.value for each in watch.messages for event in each.events] == [value(1), value(2)]


def test_member_starts_without_reading_values_and_its_metrics_follow_the_cache(tmp_path, monkeypatch):
    settings = {"data_dir": tmp_path, "value_cache_bytes": 5000, "listen_client_urls": ["http://127.0.0.1:0"]}
    with open_node_blocking(**settings) as node:
        for number in range(20):
            node.put(b"k%03d" % number, value(number))
    monkeypatch.setattr(SqliteState, "revisions", lambda *_: pytest.fail("whole records were read"))

    def metrics():
        page = scrape(node.client_urls[0])
        names = ("limit_bytes", "bytes", "misses_total", "hits_total")
        return [page[f"trimaran_value_cache_{name}"].value() for name in names]

    with open_node_blocking(**settings) as node:
        assert metrics() == [5000, 0, 0, 0]
        assert [node.get(b"k001").value for _ in range(3)] == [value(1)] * 3
        _, size_bytes, misses, hits = metrics()
        assert VALUE_BYTES < size_bytes < 2 * VALUE_BYTES
        assert (misses, hits) == (1, 2)


def test_keys_only_reads_return_the_leases_of_evicted_values_and_old_revisions():
    plain = Cached()
    plain.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=60))
    revision = plain.call(KV + "Put", pb.PutRequest(key=b"lock", value=value(0), lease=7)).header.revision
    for number in range(KEYS):
        plain.put(b"k%03d" % number, value(number))
    assert not plain.is_cached(b"lock")
    request = pb.RangeRequest(key=b"l", range_end=b"m", keys_only=True)
    [kv] = plain.call(KV + "Range", request).kvs
    assert (kv.value, kv.lease) == (b"", 7)
    txn = pb.TxnRequest(success=[pb.RequestOp(request_range=request)])
    assert plain.read("Txn", txn)[0].responses[0].response_range.kvs == [kv]
    assert plain.read("RangeStream", request)[0].range_response.kvs == [kv]
    plain.put(b"lock", b"without a lease")
    request.revision = revision
    assert plain.read("Range", request)[0].kvs == [kv]
