"""One cluster from `cluster init` goes through every routine task, under load. Each command is killed once."""

import itertools
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from random import Random

import pytest

import trimaran
from tests.apps.cli.composed import DOCTOR, HEALTHY, as_root, read_until, shell, started
from tests.plugins.order.server import one_postgres
from tests.seeds import fault_seed
from tests.servers import free_ports
from tests.system.cluster.harness import wait_for
from trimaran import errors

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(900)]
SEED = fault_seed()
#: The command line, which dies just before it changes the directory for the nth time.
DYING = """
import itertools, os, sys
from trimaran_cli import main
count, last = itertools.count(1), int(sys.argv.pop(1))
def die(event, args):
    is_change = event in ("os.rename", "os.link")  # a new file is linked into place
    if is_change and "/prod/" in str(args[1]) and ".restoring" not in str(args[1]) and next(count) == last:
        os._exit(99)
sys.addaudithook(die)
main()
"""
COMPOSITIONS = {
    "default": "",
    "nacl": "--storage lmdb --transport nacl --wrappers encrypted",
    "postgresql": "--order postgresql --storage sqlite --wrappers encrypted",
}


def connect(profile, user, port):
    files = {"ca_file": "ca.crt", "cert_file": f"{user}.crt", "key_file": f"{user}.key"}
    urls = [f"https://127.0.0.1:{each}" for each in range(port, port + 12)]
    return trimaran.connect_blocking(urls[::2], **{name: profile / file for name, file in files.items()})


@contextmanager
def writing(client):
    """Yields the acknowledged keys, with their revisions."""
    written, done = {}, threading.Event()

    def write():
        for key in (f"load/{number}" for number in itertools.count()):
            with suppress(errors.ApiError):  # its member has left
                written[key] = client.put(key, b"v").revision
            if done.wait(0.02):
                return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield written
        finally:
            done.set()
        writer.result()


def stored(client):
    return {kv.name: kv.mod_revision for kv in client.scan("load/")}


def can_write(client):
    with suppress(errors.ApiError):
        return client.put("app/k", b"v")


@pytest.mark.parametrize("name", COMPOSITIONS)
def test_routine_tasks_lose_no_write(tmp_path, name):
    chance, port, folder, home = Random(f"{SEED} {name}"), free_ports(12), tmp_path / "prod", tmp_path / "home"
    home.mkdir()

    def interrupted(command, words="", *, changes):
        line = f"cluster {command} ../prod {words}"
        shell(home, f"python -c {shlex.quote(DYING)} {chance.randint(2, changes)} {line}", 99)
        shell(home, f"trimaran {line}")

    with ExitStack() as stack:
        flags = COMPOSITIONS[name]
        if name == "postgresql":
            flags += f" --order-option {shlex.quote('dsn=' + stack.enter_context(one_postgres()).dsn())}"
        shell(home, f"trimaran cluster init ../prod --port {port} {flags}")
        with started(folder) as runner, connect(folder / "client", "root", port) as root:
            read_until(runner)
            with writing(root) as written:
                interrupted("add-user", "app", changes=8)
                interrupted("renew", changes=6)
                with connect(folder / "users/app", "app", port) as app:
                    wait_for("the new role", lambda: can_write(app))
                    interrupted("add-member", "m4", changes=12)
                    interrupted("remove-member", "m1", changes=6)
                    interrupted("remove-user", "app", changes=7)
                    wait_for("the end of the role", lambda: not can_write(app))
                interrupted("replace-member", "m2 m5", changes=16)
                point = root.put("point", b"").revision
                shell(folder, ". removed/app.1/env; ETCDCTL_COMMAND_TIMEOUT=2s trimaran get k", 1)
                assert "its certificate is revoked" in (folder / "m3/member.log").read_text()
                assert "already a member" in shell(folder, "trimaran cluster replace-member . m3 m5", 1)
                wait_for(
                    "the members", lambda: sorted(each.name for each in root.cluster.members()) == ["m3", "m4", "m5"]
                )
            assert stored(root).items() >= written.items()
            assert as_root(folder, DOCTOR) == HEALTHY
        assert runner.returncode == 0

        [history] = (folder / "backup").glob("0*")
        earlier = {key: revision for key, revision in written.items() if revision < point}
        assert 50 < len(earlier) < len(written)
        for words, expected in (("", written), (f"--from {history} --to-rev {point}", earlier)):
            interrupted("restore", words, changes=6 if name == "postgresql" else 12)
            with started(folder) as runner, connect(folder / "client", "root", port) as root:
                read_until(runner)
                assert stored(root).items() & written.items() == expected.items()
    assert not list(home.iterdir())
