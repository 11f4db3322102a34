"""docs/quickstart.md: its three instances lose power under load, and return one at a time."""

import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from threading import Event

import httpx
import pytest

import trimaran
from tests.apps.cli.composed import shell
from tests.apps.host.shared.hosts import has_host, hosts, until
from tests.project.examples.quickstart import EXAMPLES, GROW, SERVERS, every_version, ready
from tests.servers import child_environment, free_port, free_ports

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]

#: Longer than the default timeout of opening a store, and than gunicorn waits for a worker.
ALONE_S = 40


class Instance:
    def __init__(self, folder, name):
        self._folder, self._name, self._port = folder, name, free_port()
        self.data, self.log = folder / "prod" / name / "data", folder / f"{name}.log"
        self.http = httpx.Client(base_url=f"http://127.0.0.1:{self._port}", timeout=10, trust_env=False)
        self.server = None

    def start(self):
        command = f"{SERVERS[self._folder.name]}{self._port} --workers 2".split()
        home = dict.fromkeys(("HOME", "XDG_RUNTIME_DIR"), str(self._folder))
        with self.log.open("w") as log:
            self.server = subprocess.Popen(
                [sys.executable, "-m", *command],
                cwd=self._folder,
                env=child_environment() | home | {"STORE": f"prod/{self._name}/member.toml"},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def cut_power(self):
        if self.server:
            with suppress(ProcessLookupError):
                os.killpg(self.server.pid, signal.SIGKILL)
            self.server.wait()
        for pid in hosts(self.data)[-1:] if has_host(self.data) else ():
            os.kill(pid, signal.SIGKILL)
        until(lambda: not has_host(self.data))


@pytest.mark.parametrize("example", SERVERS)
def test_cluster_returns_by_itself_with_every_order(example, tmp_path):
    def order():
        for number in count():
            if done.is_set():
                return
            with suppress(httpx.TransportError):
                if instances[number % 3].http.post(f"/orders/{number}").status_code == 202:
                    accepted.append(str(number))

    folder = shutil.copytree(EXAMPLES / example, tmp_path / example)
    with trimaran.open_store_blocking(folder / "data") as store:
        store.put("flags", b'{"orders_per_minute": 1000000}')
    shell(folder, f"{GROW} --port {free_ports(6)}")
    first, second, third = instances = [Instance(folder, f"m{n}") for n in "123"]
    accepted, done = [], Event()
    with ExitStack() as stack:
        for each in instances:
            stack.callback(each.cut_power)
            stack.enter_context(each.http)
            each.start()
        for each in instances:
            ready(each.http)
        with ThreadPoolExecutor() as pool:
            load = pool.submit(order)
            try:
                until(lambda: len(accepted) > 100)
                list(pool.map(Instance.cut_power, instances))
            finally:
                done.set()
        load.result()

        first.start()
        until(lambda: "waiting_for_members" in first.log.read_text())
        time.sleep(ALONE_S)
        second.start()
        for each in (first, second):
            assert ready(each.http).post("/orders/tea").status_code == 202
        until(lambda: "member_down name=m3" in first.log.read_text())
        third.start()
        assert ready(third.http).post("/orders/cake").status_code == 202
        assert first.server.poll() is None
        with trimaran.connect_blocking(str(third.data)) as store:
            values = {kv.value.decode(errors="replace").strip('"') for kv in every_version(store)}
        assert {*accepted, "tea", "cake"} <= values
