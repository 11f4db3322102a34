"""At a compaction, the clients that have asked for it learn how far their watches have come."""

import pytest

from tests.kernel.member.plain import PlainMember
from trimaran.api import messages as pb
from trimaran.api.watch_position import POSITIONS_FIELD


def watching(metadata):
    plain = PlainMember()
    call, stream = plain.stream("/etcdserverpb.Watch/Watch", metadata)
    create(stream, key=b"quiet", watch_id=7)
    for _ in range(5):
        plain.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k"))
    return plain, call, stream


def create(stream, **fields):
    stream.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields)).SerializeToString())


def reports(call):
    return [(each.watch_id, each.compact_revision) for each in call.messages if not each.created]


@pytest.mark.parametrize(("metadata", "expected"), [({POSITIONS_FIELD: "true"}, [(-1, 6)]), ({}, [])])
def test_compaction_reports_positions_only_on_request(metadata, expected):
    plain, call, _ = watching(metadata)
    plain.call("/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=4))
    assert reports(call) == expected
    call.cancel()
    assert not plain.member.hub.position_reports


def test_watch_that_lags_behind_gets_no_report():
    plain, call, stream = watching({POSITIONS_FIELD: "true"})
    create(stream, key=b"k", start_revision=2)
    plain.member.hub.report_positions()
    assert reports(call) == [(7, 6)]
