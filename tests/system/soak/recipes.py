"""The recipes under paused clients, lost responses and a leader that is killed."""

import json
import os
import signal
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import trimaran
from tests.system.cluster.harness import wait_for
from tests.system.soak.operations import SLOW_S
from tests.system.soak.recipe_worker import KINDS, PERMITS
from trimaran import Key, Put, errors, recipes


def run_recipes(cluster, chance):
    """Raises AssertionError. Returns a text for the report."""
    endpoints, options = cluster.python_client_arguments()
    logs = {kind: cluster.directory / f"holds-{kind}" for kind in KINDS}
    with ExitStack() as stack:
        client = stack.enter_context(trimaran.connect_blocking(endpoints, **options))
        queue, jobs, workers = recipes.BlockingWorkQueue(client, "recipes/queue"), [], []

        def until(what, condition):
            def checked():
                assert [each.poll() for each in workers] == [None] * len(workers), "a worker has failed"
                try:
                    return condition()
                except errors.ApiError as error:
                    if error.code not in (errors.StatusCode.UNAVAILABLE, errors.StatusCode.DEADLINE_EXCEEDED):
                        raise
                    return None

            return wait_for(what, checked, SLOW_S)

        def enqueue():
            values = [b"%s %d" % (b"good" if n else b"bad", len(jobs) + n) for n in range(5)]
            marker = f"recipes/enqueued/{len(jobs)}"
            ops = [Put(marker), *map(queue.enqueue_op, values)]
            until("jobs are added", lambda: [client.txn(compare=[Key(marker).missing], success=ops)])
            jobs.extend(values)

        def has_paused(worker):
            if not queue.count():
                enqueue()
            return os.waitid(os.P_PID, worker.pid, os.WSTOPPED | os.WNOHANG)

        def hold_again(paths):
            """Each of these workers gets the lock and the leadership, so a paused one has lost them."""
            before = {path: _holds([path]) for path in paths}
            until(
                "the workers continue",
                lambda: all(len(_holds([p])[kind]) > len(before[p][kind]) + 1 for p in paths for kind in KINDS[:3]),
            )

        for kind, log in logs.items():
            arguments = json.dumps([chance.random(), endpoints, options, kind])
            command = [sys.executable, "-m", "tests.system.soak.recipe_worker", arguments]
            output = stack.enter_context(log.open("w"))
            workers.append(stack.enter_context(subprocess.Popen(command, stdout=output, cwd=Path(__file__).parents[3])))
            stack.callback(workers[-1].kill)
        hold_again(list(logs.values()))
        order = chance.sample(range(len(KINDS)), len(KINDS))
        for paused, others in ((order[:2], order[2:]), (order[2:], order[:2])):
            for number in paused:
                workers[number].send_signal(signal.SIGUSR1)
                until("a worker pauses", lambda number=number: has_paused(workers[number]))
            hold_again([logs[KINDS[number]] for number in others])
            until("the paused worker's job is done by another", lambda: queue.count() == 0)
            for number in paused:
                workers[number].send_signal(signal.SIGCONT)
        enqueue()
        cluster.kill(leader := cluster.wait_leader())
        hold_again(list(logs.values()))
        cluster.launch(leader)
        until("every job has ended", lambda: queue.count() == 0)
        done, dead = client.get_prefix("recipes/done/"), [letter.value for letter in queue.dead_letters()]
    cluster.wait_healthy(leader, SLOW_S)
    assert {kv.version for kv in done} == {1}
    assert sorted([kv.key.removeprefix(b"recipes/done/") for kv in done] + dead) == sorted(jobs)
    holds = _holds(logs.values())
    for name, spans in holds.items():
        assert most_at_once(spans.values()) <= (PERMITS if name == "semaphore" else 1), f"{name} had too many holders"
    return f"recipes: {sum(map(len, holds.values()))} holds, {len(done)} jobs done, {len(dead)} dead letters"


def _holds(paths):
    """By name and fencing token."""
    holds = defaultdict(dict)
    for path in paths:
        for name, token, began, checked in map(json.loads, path.read_text().split("\n")[:-1]):
            holds[name][token] = began, checked
    return holds


def most_at_once(spans):
    return max(sum(began <= moment <= ended for began, ended in spans) for moment, _ in spans)
