"""`trimaran cluster run`, with real processes and the commands at the top of docs/compose.md."""

import fcntl
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.plugins.commands.ports import free_ports
from tests.servers import REPOSITORY, child_environment
from tests.system.cluster.harness import wait_for

pytestmark = pytest.mark.long
_, PYTHON, CERTIFICATES, *_ = re.findall(r"```\w+\n(.*?)```", (REPOSITORY / "docs/compose.md").read_text(), re.DOTALL)
#: The skipped checks depend on how busy the machine is.
DOCTOR = "trimaran doctor --skip syncs,elections,behind,clocks"
HEALTHY = "No problems found on 3 members.\n"


def shell(folder, script, code=0):
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = child_environment() | {"PATH": path, "ETCDCTL_COMMAND_TIMEOUT": "30s", "ETCDCTL_DIAL_TIMEOUT": "30s"}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr if code else done.stdout


def as_root(folder, script, code=0):
    return shell(folder, f". client/env; {script}", code)


@contextmanager
def started(folder, **variables):
    command = [sys.executable, "-m", "trimaran", "cluster", "run", folder]
    environment = child_environment() | variables
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as runner:
        try:
            yield runner
        finally:
            runner.terminate()
            runner.wait()


def read_until(runner, text="Ready."):
    output = ""
    while text not in output:
        line = runner.stdout.readline()
        assert line, output
        output += line
    return output


def has_exited(folder):
    """Whether no member holds the lock on its log."""
    logs = list(folder.glob("*/member.log"))
    assert len(logs) == 3
    for path in logs:
        with path.open() as log:
            try:
                fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
    return True


def test_data_survives_a_killed_runner_a_move_and_a_restore(tmp_path):
    port, folder = free_ports(6), tmp_path / "prod"
    assert shell(tmp_path, f"trimaran cluster init prod --port {port}").endswith("Next: trimaran cluster run prod\n")
    with started(folder) as runner:
        read_until(runner)
        shell(tmp_path, f"python <<'END'\n{PYTHON.replace('2379', str(port))}END")
        assert as_root(folder, DOCTOR) == HEALTHY
        assert "already running" in shell(folder, "trimaran cluster run .", 1)
        runner.kill()
    wait_for("the members to exit", lambda: has_exited(folder) or None)

    folder = folder.rename(tmp_path / "it's [moved]")
    with started(folder) as runner:
        read_until(runner)
        assert as_root(folder, "trimaran get hello; trimaran put last write") == "hello\nworld\nOK\n"
        runner.send_signal(signal.SIGINT)
        assert runner.wait() == 0
        assert has_exited(folder)

    for member in folder.glob("m?"):
        shell(member, "mv data old; trimaran snapshot restore ../backup --config-file member.toml")
    with started(folder) as runner:
        os.kill(int(re.search(r"pid (\d+)", read_until(runner))[1]), signal.SIGKILL)
        assert "killed by signal 9" in read_until(runner, "Restart it with")
        assert as_root(folder, "trimaran get '' --prefix").split() == ["hello", "world", "last", "write"]
    assert runner.returncode == 1


def test_hosts_enforce_access_without_any_setup_and_accept_renewed_certificates(tmp_path):
    port, folder = free_ports(6), tmp_path / "prod"
    shell(tmp_path, f"trimaran cluster init prod --port {port} --hosts localhost,localhost,localhost")
    old = {path: path.read_bytes() for path in folder.rglob("*.crt") if not path.stem.endswith("ca")}
    shell(folder, CERTIFICATES)
    assert [path.read_bytes() != data for path, data in old.items()] == [True] * 7
    copies = [shutil.move(each, tmp_path) for each in sorted((folder / "hosts").iterdir())]
    stray = {"TRIMARAN_AUTHORIZATION": "rbac", "ETCD_NAME": "other"}
    with ExitStack() as stack:
        runners = [stack.enter_context(started(each, **stray)) for each in copies]
        for runner in runners:
            read_until(runner)
        assert "permission denied" in as_root(folder, "trimaran --cert app.crt --key app.key get a", 1)
        tls = ssl.create_default_context(cafile=folder / "client/ca.crt")
        tls.verify_flags |= ssl.VERIFY_X509_STRICT
        with pytest.raises(OSError, match=r"(?i)certificate.required|reset|closed|EOF|broken pipe"):
            urlopen(f"https://localhost:{port}/version", context=tls)
        tls.load_cert_chain(folder / "client/root.crt", folder / "client/root.key")
        urlopen(f"https://localhost:{port}/version", context=tls).close()
        assert as_root(folder, DOCTOR) == HEALTHY
    assert [runner.returncode for runner in runners] == [0, 0, 0]


@pytest.mark.parametrize("offset", [2, 3], ids=["client", "peer"])
def test_port_in_use_stops_all_members(tmp_path, offset):
    port = free_ports(6)
    shell(tmp_path, f"trimaran cluster init . --port {port}")
    with socket.create_server(("127.0.0.1", port + offset)):
        error = shell(tmp_path, "trimaran cluster run .", 1)
    assert "m2 exited" in error
    assert f"127.0.0.1:{port + offset}" in error
    assert has_exited(tmp_path)
