"""Times, histories and reverts from threads."""

from datetime import timedelta

from trimaran import open_node_blocking
from trimaran_client import RevertAction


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
