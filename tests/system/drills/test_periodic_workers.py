"""Three processes share a periodic job, and are killed, paused and redeployed at random.

In real time, a slow machine misses periods too. So the drill also runs with a time of day that only the test advances.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from itertools import pairwise
from random import Random

import pytest

import trimaran
from tests import servers
from tests.apps.host.shared.hosts import until
from tests.lib.client.embedded.programs import DEADLINE_S
from trimaran_client.periodic.record import Record

pytestmark = [pytest.mark.long, pytest.mark.cluster]

START, PERIOD_S = 2e9, 0.5
WORKER = f"""
import json, os, signal, sys, time, trimaran
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
if sys.argv[2:]:
    from trimaran_client.process.system import SYSTEM
    SYSTEM.unix_time = lambda: os.stat(sys.argv[2]).st_mtime
store = trimaran.open_store_blocking(sys.argv[1], open_timeout_s=120)

def note(*fields):
    os.write(1, json.dumps(fields).encode() + b"\\n")

@store.periodic("job", {PERIOD_S}, ttl_s=2, label=str(os.getpid()))
def work(run):
    note("start", run.fencing_token)
    time.sleep({PERIOD_S / 2})
    note("end", run.fencing_token)

note("ready", os.getpid())
while True:
    time.sleep(1)
"""


@pytest.mark.parametrize(("kind", "is_stepped"), [("shared", True), (servers.ETCD, True), ("shared", False)])
def test_workers_under_faults_start_each_period_at_most_once(tmp_path, kind, is_stepped):
    def noted(event):
        lines = (tmp_path / "events").read_text().split("\n")[:-1]
        return [number for name, number in map(json.loads, lines) if name == event]

    def deploy():
        command = [sys.executable, "-c", WORKER, location, *[clock] * is_stepped]
        process = stack.enter_context(subprocess.Popen(command, stdout=events, env=servers.child_environment()))
        stack.callback(process.kill)
        until(lambda: process.pid in noted("ready"))
        workers[str(process.pid)] = process

    def advance(count):
        """To the middle of a later period."""
        periods.append(periods[-1] + count)
        os.utime(clock, (0, START + (periods[-1] + 0.5) * PERIOD_S))

    def until_started():
        job, due_at = store.periodic("job", PERIOD_S), clock.stat().st_mtime - PERIOD_S if is_stepped else time.time()
        return until(lambda: (run := job.last_run()) and run.due_at.timestamp() > due_at and run)

    def next_run():
        if is_stepped:
            until_started()
            advance(random.choice((1, 1, 1, 3)))
        return until_started()

    periods, clock = [0], tmp_path / "clock"
    clock.touch()
    os.utime(clock, (0, START))
    seed = os.environ.get("TRIMARAN_FAULT_SEED") or str(Random().randrange(1000))
    sys.stdout.write(f"TRIMARAN_FAULT_SEED={seed}\n")
    random, workers, harmed = Random(seed), {}, Counter()
    with ExitStack() as stack:
        events, location = stack.enter_context((tmp_path / "events").open("a")), str(tmp_path / "data")
        if kind != "shared":
            servers.require_tool("etcd")
            location = stack.enter_context(servers.running(servers.etcd(tmp_path))).url
        store = stack.enter_context(trimaran.open_store_blocking(location))
        for fault in random.sample([signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM] * 5, 15):
            while len(workers) < 3:
                deploy()
            label = next_run().label
            label = label if label in workers and random.random() < 0.6 else random.choice(list(workers))
            advance(1)  # the workers now race with the fault
            workers[label].send_signal(fault)
            harmed[label] += fault != signal.SIGTERM
            if fault == signal.SIGSTOP:
                next_run()
                workers[label].send_signal(signal.SIGCONT)
            else:
                workers.pop(label).wait(DEADLINE_S)
        until_started()
        for process in workers.values():
            process.terminate()
            assert process.wait(DEADLINE_S) == 0
        with store.watch("job.periodic", start_revision=1) as watch:
            history = [watch.next(DEADLINE_S).kv.value for _ in range(store.get("job.periodic").version)]
    runs = list({run.token: run for value in history if (run := Record.decode(value).last)}.values())
    started, ended = noted("start"), noted("end")
    assert sorted(started) == [run.token for run in runs if run.token in started], "each start is stored, and unique"
    assert Counter(run.label for run in runs if not (run.ended_at and run.token in ended)) <= harmed
    assert all((earlier.ended_at or 0) <= later.started_at for earlier, later in pairwise(runs))
    found = [(run.due_at - runs[0].due_at) / PERIOD_S for run in runs]
    assert found == pytest.approx(periods if is_stepped else sorted({*map(round, found)}), abs=0.01)
