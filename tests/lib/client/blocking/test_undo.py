"""Times, histories and reverts from threads."""

from datetime import timedelta

import pytest

from trimaran import errors, open_node_blocking
from trimaran_client import KeyValue, RevertAction, SkipReason


def test_history_and_revert_work_from_a_thread(threads_end):
    client, key = threads_end.client, threads_end.key("k")
    good = client.put(key, b"good").revision
    client.delete(key)
    with client.history(key) as history:
        changes = list(history)
    assert [change.revision for change in changes] == [good, history.last_revision]
    reported = []
    with client.revert(key, to_revision=good) as revert:
        assert [step.action for step in revert.steps()] == [RevertAction.RESTORE]
        assert revert.apply(reported.append).written == revert.preview.writes == 1
    assert reported == [revert.result]
    assert client.get(key).value == b"good"


def test_times_work_from_a_thread():
    """With its own node, because other tests compact the shared ones."""
    with open_node_blocking(storage="memory") as node:
        revision = node.put("k", b"v").revision
        with node.history("k") as history:
            [change] = history
        assert node.time_of(revision) == change.time
        assert node.revision_at(change.time) == revision - 1
        assert node.get("k", at=timedelta(hours=1)) is None


@pytest.mark.parametrize("refusal", ["not a boolean", errors.PermissionDenied(), errors.NoSpace()], ids=str)
def test_a_rejected_key_does_not_block_the_others_and_can_be_retried(refusal):
    rejected, source = {b"4"}, [KeyValue(b"%d" % n, b"good") for n in range(10)]

    def admit(request):
        return refusal if any(put.key in rejected for put in request.puts) else None

    with open_node_blocking(storage="memory", admission=[admit]) as node:
        with node.revert("", prefix=True, source=source) as first:
            result = first.apply()
        assert (result.written, result.skipped_keys) == (9, ((b"4", SkipReason.REJECTED),))
        assert getattr(refusal, "text", refusal) in dict(result.rejections)[b"4"]
        with node.revert("", prefix=True, source=source) as alone, pytest.raises(errors.ApiError):
            alone.apply()
        rejected.clear()
        node.put("5", b"theirs")
        with node.revert("", prefix=True, source=source, seen_revision=first.seen_revision) as second:
            second.apply()
        assert (node.get("4").value, node.get("5").value) == (b"good", b"theirs")
