"""docs/embedding.md: one gunicorn application under load, from the last release to a cluster."""

import json
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from socket import create_server
from threading import Event
from urllib.request import urlopen

import pytest

import trimaran
from tests.apps.cli.composed import read_until, shell, started
from tests.apps.host.shared.hosts import has_host, hosts, refusal, releases, replace_host, until
from tests.compatibility.released.released_build import PREVIOUS_VERSION, package_path, released_build
from tests.servers import child_environment, free_ports
from trimaran.disk.datadir import LOCK
from trimaran_client.process.file_locks import is_locked

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(900)]

USERS = 3
APP = """
import json, pathlib, sys, time
number, sys.path[:0], settings = json.loads(pathlib.Path("deployment").read_text())
import trimaran
store = trimaran.open_store_blocking(**settings, open_timeout_s=120, timeout_s=120)

def handle(path):
    if path == "/keys":
        return {kv.name: [kv.version, kv.mod_revision, kv.lease] for kv in store.get_prefix("/")}
    if path == "/long":
        (mark := pathlib.Path("long")).touch()
        while mark.exists():
            time.sleep(0.05)
    try:
        store.put(path, b"v", **({"ttl_s": 3600} if path.endswith("0") else {}))
    except trimaran.errors.ConnectionLost:
        return None
    assert store.get(path).value == b"v"
    return number

def application(environ, start_response):
    start_response("200 OK", [])
    return [json.dumps(handle(environ["PATH_INFO"])).encode()]
"""


class Site:
    def __init__(self, folder):
        self.folder, self.deployment = folder, 0
        #: For each key, the deployment that wrote it; None if the connection to the host was lost.
        self.responses = {}
        self._numbers = count()
        (folder / "app.py").write_text(APP)

    def deploy(self, path=(), **settings):
        self.deployment += 1
        (new := self.folder / "new").write_text(json.dumps([self.deployment, path, {"location": "data"} | settings]))
        new.replace(self.folder / "deployment")

    def get(self, path):
        with urlopen(self._url + path, timeout=180) as response:
            return json.load(response)

    def write(self):
        key = f"/{next(self._numbers)}"
        self.responses[key] = self.get(key)
        return self.responses[key]

    @property
    def lost(self):
        return list(self.responses.values()).count(None)

    @contextmanager
    def serving(self):
        with create_server(("127.0.0.1", 0)) as listener:
            self._url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            flags = f"--workers 2 --timeout 180 --graceful-timeout 180 --bind fd://{listener.fileno()} app"
            self._master = subprocess.Popen(
                [sys.executable, "-m", "gunicorn", *flags.split()],
                cwd=self.folder,
                env=child_environment() | {"HOME": str(self.folder), "XDG_RUNTIME_DIR": str(self.folder)},
                pass_fds=[listener.fileno()],
                start_new_session=True,
            )
        try:
            yield
            self._master.terminate()
            assert self._master.wait() == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(self._master.pid, signal.SIGKILL)
            self._master.wait()
        until(lambda: not has_host(self.folder / "data"))

    @contextmanager
    def under_load(self):
        def visit():
            while not done.is_set():
                self.write()

        done = Event()
        with ThreadPoolExecutor(USERS) as pool:
            users = [pool.submit(visit) for _ in range(USERS)]
            try:
                yield
            finally:
                done.set()
        for user in users:
            user.result()

    def reload(self, path=(), *, overlaps, **settings):
        """Without a long request, the old workers usually leave before the new ones have joined."""
        mark, data = self.folder / "long", self.folder / "data"
        with ThreadPoolExecutor() as pool:
            long = pool.submit(self.get, "/long" if overlaps else "/short")
            until(mark.exists if overlaps else long.done)
            before = hosts(data)
            try:
                self.deploy(path, **settings)
                self._master.send_signal(signal.SIGHUP)
                until(lambda: self.write() == self.deployment)
            finally:
                mark.unlink(missing_ok=True)
        assert long.result() == self.deployment - 1
        until(lambda: hosts(data) != before)


def test_application_keeps_serving_and_keeps_its_data_through_its_deployments(tmp_path):
    site, data = Site(tmp_path), tmp_path / "data"
    older = package_path(released_build(tmp_path / "older")).split(os.pathsep)
    site.deploy(older)
    with site.serving(), site.under_load():
        site.reload(overlaps=True)
        with trimaran.open_store_blocking(data) as store:  # as docs/upgrading.md says
            store.maintenance.downgrade_enable("3.7.6")
        site.reload(older, overlaps=False)
        site.reload(overlaps=False)
        site.reload(overlaps=True, backup_url="backup")  # a store that has never had a backup refuses backup_restore
        site.reload(overlaps=True, backup_url="backup", backup_restore=True)
        assert releases(data) == [PREVIOUS_VERSION, trimaran.__version__] * 2 + [trimaran.__version__] * 2
        assert not site.lost
        replace_host(data)
        assert site.write()
    assert site.lost <= 2, "each worker had one write in flight at most"

    shutil.rmtree(data)
    with site.serving():
        assert site.write()
        keys = site.get("/keys")
    assert {keys[key][0] for key, deployment in site.responses.items() if deployment} == {1}

    until(lambda: not is_locked(data / LOCK))  # the host outlives its workers briefly
    port = free_ports(6)
    shell(tmp_path, f"trimaran cluster init prod --from ./data --port {port}")
    assert "a member of a cluster" in refusal(tmp_path / "prod/m1/data")
    files = {"ca_file": "prod/client/ca.crt", "cert_file": "prod/client/root.crt", "key_file": "prod/client/root.key"}
    site.deploy(location=",".join(f"https://127.0.0.1:{port + offset}" for offset in (0, 2, 4)), client_options=files)
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        with site.serving():
            assert site.get("/keys") == keys
            assert site.write()
