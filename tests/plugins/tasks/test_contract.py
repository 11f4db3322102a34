"""The contract suite for tasks finds typical mistakes. tests/project/packaging runs it on the template, which has none."""

import threading

import pytest
import trio

from trimaran.hooks.tasks import RunsOn, TaskPlugin, gauge
from trimaran_server.plugins.tasks import runner
from trimaran_testing import TaskContract, TaskExample

pytestmark = pytest.mark.long


class Echo:
    """Copies the revision of `ping` to `pong`."""

    def __init__(self, folder):
        self.folder = folder

    async def __call__(self, client):
        async with client.watch("ping", start_revision=1) as watch:
            async for event in watch:
                await client.put("pong", b"%d" % event.revision)


async def ping(client):
    async with client.watch("pong") as watch:
        revision = (await client.put("ping", b"")).revision
        async for event in watch:
            if int(event.kv.value) == revision:
                return


class TestEcho(TaskContract):
    task = Echo
    patience_s = 30

    def open(self, folder):
        plugin = TaskPlugin("echo", "", lambda _: self.task(folder), RunsOn.ONE_MEMBER)
        return TaskExample(plugin, ping, refused=[{"unknown": 1}], patience_s=self.patience_s)


class Blocks(Echo):
    async def __call__(self, client):
        threading.Event().wait(0.3)
        await super().__call__(client)


class IgnoresCancellation(Echo):
    async def __call__(self, client):
        with trio.CancelScope(shield=True):
            await super().__call__(client)


class KeepsItsFirstClient(Echo):
    client = None

    async def __call__(self, client):
        self.client = self.client or client
        await super().__call__(self.client)


class CreatesAFile(Echo):
    def __init__(self, folder):
        (folder / "output").touch()


class RepeatsAMetric(Echo):
    def metrics(self):
        return [gauge("twice", "", 1)] * 2


@pytest.mark.parametrize(
    ("task", "test", "said"),
    [
        (Blocks, "test_task_does_not_block_the_member", "blocked the member"),
        (IgnoresCancellation, "test_task_works_and_ends_when_it_is_cancelled", "did not end when it was cancelled"),
        (KeepsItsFirstClient, "test_task_works_after_leader_changes", "did not do its work"),
        (CreatesAFile, "test_open_creates_no_files", "files that `open` has created"),
        (RepeatsAMetric, "test_metrics_are_valid_before_the_first_run", "names of the metrics"),
    ],
)
def test_mistake_is_found(task, test, said, tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "GRACE_S", 0.5)
    suite = TestEcho()
    suite.task = task
    if task is KeepsItsFirstClient:
        suite.patience_s = 2
    with pytest.raises(AssertionError, match=said):
        getattr(suite, test)(tmp_path)
