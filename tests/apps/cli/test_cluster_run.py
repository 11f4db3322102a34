"""`trimaran cluster run`, with real processes and the commands at the top of docs/compose.md."""

import fcntl
import os
import re
import shutil
import signal
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from tests.apps.cli.composed import DOCTOR, HEALTHY, as_root, read_until, shell, started
from tests.servers import REPOSITORY, free_ports, require_tool
from tests.system.cluster.harness import wait_for
from trimaran import errors, open_store_blocking

pytestmark = [pytest.mark.long, pytest.mark.cluster]
[PYTHON] = re.findall(r"```py\n(.*?)```", (REPOSITORY / "docs/compose.md").read_text(), re.DOTALL)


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
        shell(tmp_path, f"python <<'END'\n{PYTHON}END")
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
        (member / "data").rename(member / "old")
        shell(folder, f"trimaran snapshot restore backup --config-file {member.name}/member.toml")
    with started(folder) as runner:
        os.kill(int(re.search(r"pid (\d+)", read_until(runner))[1]), signal.SIGKILL)
        assert "killed by signal 9" in read_until(runner, "Restart it with")
        assert as_root(folder, "trimaran get '' --prefix").split() == ["hello", "world", "last", "write"]
    assert runner.returncode == 1


def test_hosts_enforce_access_without_any_setup_and_accept_renewed_certificates(tmp_path):
    port, folder = free_ports(6), tmp_path / "prod"
    shell(
        tmp_path,
        f"mkdir b; trimaran cluster init prod --port {port} --hosts localhost,localhost,localhost --backup-url b",
    )
    old = {path: path.read_bytes() for path in folder.rglob("*.crt") if path.stem in ("root", "server", "peer")}
    shell(folder, "trimaran cluster add-user . app; trimaran cluster renew .")
    assert [path.read_bytes() != data for path, data in old.items()] == [True] * 7
    copies = [shutil.move(each, tmp_path) for each in sorted((folder / "hosts").iterdir())]
    stray = {"TRIMARAN_AUTHORIZATION": "rbac", "ETCD_NAME": "other"}
    with ExitStack() as stack:
        runners = [stack.enter_context(started(each, **stray)) for each in copies]
        for runner in runners:
            read_until(runner)
        assert "permission denied" in shell(folder, ". users/app/env; trimaran get a", 1)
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


def test_expired_certificates_are_reported_and_renewed_while_the_members_wait(tmp_path):
    shell(tmp_path, f"{require_tool('faketime')} -f -3651d trimaran cluster init . --port {free_ports(6)}")
    with started(tmp_path) as runner:
        assert "expired" in read_until(runner, "`trimaran cluster renew`")
        shell(tmp_path, "trimaran cluster renew .")
        read_until(runner)
        assert as_root(tmp_path, "trimaran put k v") == "OK\n"


def test_members_are_embedded_without_edits(tmp_path):
    shell(tmp_path, f"trimaran cluster init prod --port {free_ports(6)}")
    files = sorted(tmp_path.glob("prod/m?/member.toml"))
    with ThreadPoolExecutor(3) as pool, ExitStack() as stack:
        first, second, _ = map(stack.enter_context, pool.map(open_store_blocking, files))
        first.put("k", b"v")
        assert second.get("k").value == b"v"
        assert "stop all members first" in shell(tmp_path, "trimaran cluster restore prod", 1)


def test_history_does_not_fill_the_cluster(tmp_path):
    shell(tmp_path, f"trimaran cluster init prod --port {free_ports(6)}")
    for file in tmp_path.glob("prod/m?/member.toml"):
        file.write_text(f"quota-backend-bytes = {2 << 20}\n{file.read_text()}")
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        with open_store_blocking(f"profile://{tmp_path}/prod/client") as store:
            first = store.put("k", b"first").revision
            for _ in range(90):
                store.put("k", os.urandom(100_000))
            with pytest.raises(errors.Compacted):
                store.get("k", revision=first)


def test_member_remove_warns_that_the_member_rejoins(tmp_path):
    shell(tmp_path, f"trimaran cluster init prod --port {free_ports(6)}")
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        script = "trimaran member remove m3 2>&1 || true"
        output = wait_for(
            "a removal", lambda: "removed from" in (text := as_root(tmp_path / "prod", script)) and text, 60
        )
    assert "rejoins at its next start" in output
    assert "`trimaran cluster remove-member DIRECTORY NAME`" in output
