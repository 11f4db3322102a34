"""When a member compacts by age."""

from unittest import mock

import pytest
import trio

from tests.kernel.member.plain import PlainMember
from trimaran.api.messages import PutRequest
from trimaran.client import open_node
from trimaran.member.base.config import MemberConfig
from trimaran_server.upkeep import auto_compaction, schedule
from trimaran_testing.recording import KeptLog


def compacting(minutes):
    plain = PlainMember(MemberConfig(auto_compaction_retention=60.0 * minutes, heartbeat_s=10.0))
    plain.call("/etcdserverpb.KV/Put", PutRequest(key=b"k"))
    auto_compaction.start(plain.member)
    return plain


@pytest.mark.parametrize(("minutes", "due_minutes"), [(10, 10), (60, 60), (62, 66), (65, 66), (75, 78)])
def test_history_is_compacted_at_the_first_check_after_its_retention(minutes, due_minutes):
    plain = compacting(minutes)
    plain.run(60 * due_minutes - 20)
    assert plain.member.store.compact_revision == -1
    plain.run(40)
    assert plain.member.store.compact_revision == 2


def test_age_is_not_computed_until_the_next_compaction_is_due():
    with mock.patch.object(auto_compaction, "revision_older_than", return_value=2) as computed:
        compacting(600).run(1800)
    assert computed.call_count == 1


def test_unwritable_schedule_is_reported_and_the_member_keeps_serving(tmp_path):
    async def live(is_blocked):
        warned = trio.Event()

        class Log(KeptLog):
            def warning(self, event, **values):
                if event == "schedule_not_saved":
                    warned.set()

        with trio.fail_after(60):
            async with open_node(data_dir=tmp_path, auto_compaction_retention="1h", log=Log()) as node:
                if is_blocked:
                    await warned.wait()
                return (await node.put("k", b"v")).revision

    trio.run(live, False)
    (tmp_path / schedule.FILE).unlink(missing_ok=True)
    (tmp_path / schedule.FILE).mkdir()  # unlike a mode, this also stops root
    assert [trio.run(live, True) for _ in range(2)] == [3, 4]
