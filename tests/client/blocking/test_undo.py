"""Times, histories and reverts from threads."""

from datetime import timedelta

from trimaran_client import RevertAction


def test_history_and_revert_work_from_a_thread(threads_end):
    client, key = threads_end.client, threads_end.key("k")
    good = client.put(key, b"good").revision
    client.delete(key)
    with client.history(key) as history:
        changes = list(history)
    assert [change.revision for change in changes] == [good, history.last_revision]
    if changes[0].time is not None:
        assert client.time_of(good) == changes[0].time
        assert client.revision_at(changes[0].time) < good
        assert client.get(key, at=timedelta(hours=1)) is None
    reported = []
    with client.revert(key, to_revision=good) as revert:
        assert [step.action for step in revert.steps()] == [RevertAction.RESTORE]
        assert revert.apply(reported.append).written == revert.preview.writes == 1
    assert reported == [revert.result]
    assert client.get(key).value == b"good"
