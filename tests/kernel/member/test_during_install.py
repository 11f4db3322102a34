"""While a snapshot replaces a member's store, reads of its history wait, and then use the new store."""

import pytest

from tests.kernel.member.plain import PlainMember
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.state.machine import Machine

KV, MAINTENANCE = "/etcdserverpb.KV/", "/etcdserverpb.Maintenance/"
OLD = 2


def written(*, keys=1):
    """Each key is "one" at revision OLD, and then "two" and "three"."""
    plain = PlainMember()
    for value in (b"one", b"two", b"three"):
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"k%03d" % n, value=value * 20_000)) for n in range(keys)]
        for first in range(0, keys, 10):
            plain.call(KV + "Txn", pb.TxnRequest(success=puts[first : first + 10]))
    plain.commit()
    return plain


def begin_install(plain, *, compacted, keys=1):
    """Replace the stored records as an installation does, before the member adopts them."""
    leader = written(keys=keys)
    if compacted:
        leader.call(KV + "Compact", pb.CompactionRequest(revision=leader.member.store.revision))
        leader.commit()
    plain.member.store.retire()
    snapshot = leader.store.snapshot()
    plain.store.install({name: list(snapshot.scan(name)) for name in snapshot.buckets()}, snapshot.revisions())


def finish_install(plain):
    machine = Machine(plain.store)
    for _ in machine.load_slices():
        pass
    plain.member.adopt(machine)
    plain.run(0.3)


def old_range(**fields):
    return pb.RangeRequest(key=b"k000", revision=OLD, serializable=True, **fields)


READS = {
    "one key": (KV + "Range", old_range()),
    "a range": (KV + "Range", old_range(range_end=b"l")),
    "a transaction": (KV + "Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=old_range(range_end=b"l"))])),
    "a stream": (KV + "RangeStream", old_range(range_end=b"l")),
    "a hash": (MAINTENANCE + "HashKV", pb.HashKVRequest(revision=OLD)),
}


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("read", READS)
def test_read_of_history_waits_and_gets_the_result_of_the_new_store(read, compacted):
    plain = written()
    expected = plain.start(*READS[read])
    plain.settle()
    begin_install(plain, compacted=compacted)
    call = plain.start(*READS[read])
    plain.run(0.3)
    assert call.status is None
    finish_install(plain)
    if compacted:
        assert call.status == (int(errors.Compacted.code), errors.Compacted.text)
    else:
        assert (call.status, call.sent) == ((0, ""), expected.sent)


def test_current_values_are_served_meanwhile():
    plain = written()
    begin_install(plain, compacted=True)
    found = plain.call(KV + "Range", pb.RangeRequest(key=b"k", range_end=b"l", serializable=True))
    assert found.kvs[0].value.startswith(b"three")


def test_long_read_in_progress_starts_again():
    plain = written(keys=100)
    call = plain.start(KV + "Range", pb.RangeRequest(key=b"k", range_end=b"l", revision=11, serializable=True))
    assert call.status is None
    begin_install(plain, compacted=False, keys=100)
    plain.run(0.3)
    finish_install(plain)
    assert [kv.value[:3] for kv in call.answer.kvs] == [b"one"] * 100


def test_stream_in_progress_ends_with_an_error_that_allows_a_retry():
    plain = written(keys=100)
    call = plain.start(KV + "RangeStream", pb.RangeRequest(key=b"k", range_end=b"l", revision=11, serializable=True))
    begin_install(plain, compacted=False, keys=100)
    plain.run(0.3)
    assert call.status[0] == errors.StatusCode.UNAVAILABLE


@pytest.mark.parametrize("compacted", [False, True])
@pytest.mark.parametrize("prev_kv", [False, True])
def test_watch_of_history_gets_every_event_or_is_cancelled_as_compacted(prev_kv, compacted):
    plain = written()
    begin_install(plain, compacted=compacted)
    call, stream = plain.stream("/etcdserverpb.Watch/Watch")
    create = pb.WatchCreateRequest(key=b"k000", start_revision=OLD, prev_kv=prev_kv)
    stream.on_message(pb.WatchRequest(create_request=create).SerializeToString())
    plain.run(0.3)
    finish_install(plain)
    revisions = [event.kv.mod_revision for message in call.messages for event in message.events]
    assert (revisions, call.messages[-1].compact_revision) == (([], 4) if compacted else ([2, 3, 4], 0))
