"""What a release has stored for jobs, tasks and fencing tokens keeps its meaning."""

import json

import pytest

import trimaran
from tests.compatibility.released import django_project, killed_worker, restored_store
from tests.compatibility.released.recorded import run, written_by_each_release, written_sample
from trimaran_client.queues.job_keys import Failure
from trimaran_support.belongings import Origin, read_belongings

pytestmark = pytest.mark.long


@pytest.fixture
def folder(writer, release, tmp_path):
    return written_sample(writer, release, tmp_path)


@pytest.fixture
def expected(folder):
    return json.loads((folder / "expected.json").read_text())


@written_by_each_release(killed_worker)
def test_queue_keeps_its_notes_and_keys_and_a_semaphore_its_holder(folder, expected):
    with trimaran.open_node_blocking(data_dir=folder / "data") as node:
        queue = killed_worker.work_queue(node)
        assert Failure.decode(node.get(f"work/.failing/{expected['failed']}").value) == (1, "ZeroDivisionError", 0)
        assert node.get(b"work/" + node.get(f"work/.moved/{expected['failed']}").value).value == b"failed"
        assert queue.enqueue_once("key", b"again", within_s=60) == expected["once"]
        assert (queue.count(), [queue.cancel(each) for each in expected.values()]) == (3, [True] * 3)

        assert [each.label for each in node.semaphore("slots", 2).holders()] == ["worker"]
        with (
            node.semaphore("slots", 2, timeout_s=60),
            pytest.raises(TimeoutError),
            node.semaphore("slots", 2, timeout_s=0),
        ):
            pass


@written_by_each_release(restored_store)
def test_restored_store_keeps_its_base_and_its_mark_and_the_next_restore_raises_the_tokens(folder, expected):
    started, unused = read_belongings(folder / "data"), read_belongings(folder / "unused")
    assert (started.origin, started.has_started, unused.is_unused_restore) == (Origin.RESTORED, True, True)
    token, base = restored_store.token_and_base(folder / "data")
    assert token > expected["token"]
    assert base == expected["base"] > 0
    assert restored_store.token_and_base(folder / "unused")[1] > 0
    restored_store.snapshot("restore", folder / "snapshot.db", "--data-dir", folder / "next")
    assert restored_store.token_and_base(folder / "next")[0] > token


@written_by_each_release(django_project)
def test_django_project_keeps_its_results_and_runs_each_waiting_task_once(folder):
    run(django_project, folder, "check")
