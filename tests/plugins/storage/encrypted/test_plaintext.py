"""An encrypted store's data reaches no file or log in clear text unasked."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.apps.cli.composed import cli
from tests.apps.cli.ctl import process
from tests.servers import free_ports, running, trimaran
from tests.system.cluster.harness import wait_for
from trimaran import connect_blocking, open_node_blocking, open_store_blocking
from trimaran.api.policy import Authorizer, allow, deny
from trimaran.recipes import PlaintextRefused, restore_snapshot, save_snapshot_blocking
from trimaran_support.key_report import STATUS_PATH
from trimaran_tools.snapshot_file import RestoreError

SECRET = b"a secret value"
ENCRYPTED = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}
KEY = ("--encryption-key-file", "data.key")
SCRIPT = Path(__file__).parents[4] / "deploy/trimaran-backup"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cli("encryption", "add-key", "data.key")


@pytest.fixture
def node(_in_folder):
    with open_node_blocking(data_dir="data", listen_client_urls=["http://127.0.0.1:0"], **ENCRYPTED) as node:
        node.put("k", SECRET)
        yield node


@pytest.fixture
def source(node):
    return "--endpoints", node.client_urls[0]


def revealing():
    return [path for path in Path().rglob("*") if path.is_file() and SECRET in path.read_bytes()]


def refused_until_asked(*words):
    before = sorted(Path().iterdir())
    assert "--plaintext" in cli(*words, code=1)
    assert sorted(Path().iterdir()) == before
    assert not revealing()
    cli(*words, "--plaintext")
    assert revealing()


def test_snapshot_save(source):
    assert "--plaintext" in cli("snapshot", "save", "-", *source, code=1)
    refused_until_asked("snapshot", "save", "saved.db", *source)


def test_snapshot_restore(source):
    cli("snapshot", "save", "saved.db", *source, *KEY)
    refused_until_asked("snapshot", "restore", "saved.db", *KEY, "--data-dir", "new")


def test_cluster_restore(source):
    cli("snapshot", "save", "saved.db", *source, *KEY)
    cli("cluster", "init", "prod", "--port", free_ports(6))
    refused_until_asked("cluster", "restore", "prod", "--from", "saved.db", *KEY)


def test_migrate(source):
    refused_until_asked("migrate", *source, "--data-dir", "new", "--stop-command", "true")


def test_migrate_into_a_running_cluster(source):
    with open_node_blocking(data_dir="new", listen_client_urls=["http://127.0.0.1:0"]) as plain:
        refused_until_asked("migrate", *source, "--dest-endpoints", plain.client_urls[0], "--stop-command", "true")


def test_migrate_into_an_encrypted_cluster_does_not_ask(source):
    with open_node_blocking(data_dir="new", listen_client_urls=["http://127.0.0.1:0"], **ENCRYPTED) as new:
        cli("migrate", *source, "--dest-endpoints", new.client_urls[0], "--stop-command", "true")
        assert new.get("k").value == SECRET


def test_migrate_into_a_cluster_that_does_not_say(source):
    def authorize(principal, action):
        return deny("no") if action.rpc == STATUS_PATH else allow()

    settings = ENCRYPTED | {"listen_client_urls": ["http://127.0.0.1:0"], "authorization": [Authorizer(authorize)]}
    with open_node_blocking(data_dir="new", **settings) as new:
        words = ("migrate", *source, "--dest-endpoints", new.client_urls[0], "--stop-command", "true")
        assert "not known to be encrypted" in cli(*words, code=1)
        assert new.get("k") is None


@pytest.mark.parametrize(("settings", "flags"), [({}, ["--plaintext"]), (ENCRYPTED, [])], ids=["asked", "encrypted"])
def test_make_mirror(node, source, settings, flags):
    with open_node_blocking(data_dir="new", listen_client_urls=["http://127.0.0.1:0"], **settings) as new:
        if flags:
            assert "--plaintext" in cli("make-mirror", *source, new.client_urls[0], code=1)
            assert not revealing()
        with process(SimpleNamespace(url=node.client_urls[0]), "make-mirror", new.client_urls[0], *flags):
            wait_for("the key is mirrored", lambda: new.get("k"))


def test_make_mirror_by_a_user_who_may_not_ask_for_encryption():
    def authorize(principal, action):
        return deny("no") if action.rpc in (STATUS_PATH, "/etcdserverpb.Maintenance/Snapshot") else allow()

    urls = {"listen_client_urls": ["http://127.0.0.1:0"]}
    with (
        open_node_blocking(data_dir="old", authorization=[Authorizer(authorize)], **urls) as old,
        open_node_blocking(data_dir="new", **urls) as new,
    ):
        said = cli("make-mirror", "--endpoints", old.client_urls[0], new.client_urls[0], code=1)
    assert "may be encrypted" in said
    assert "--plaintext" in said


def test_save_snapshot(node):
    with pytest.raises(PlaintextRefused, match=r"is encrypted.*plaintext=True"):
        save_snapshot_blocking(node, "saved.db")
    assert not list(Path().glob("saved*"))
    save_snapshot_blocking(node, "saved.db", plaintext=True)
    assert revealing()


def test_restore_snapshot(source):
    cli("snapshot", "save", "saved.db", *source, *KEY)
    with pytest.raises(RestoreError, match="plaintext=True"):
        restore_snapshot("saved.db", encryption_key_file="data.key", data_dir="new")
    assert not Path("new").exists()
    restore_snapshot("saved.db", encryption_key_file="data.key", data_dir="new", plaintext=True)
    assert revealing()


def test_member_that_does_not_say_may_be_encrypted():
    def authorize(principal, action):
        return deny("no") if action.rpc == STATUS_PATH else allow()

    with open_node_blocking(data_dir="plain", authorization=[Authorizer(authorize)]) as node:
        with pytest.raises(PlaintextRefused, match="may be encrypted"):
            save_snapshot_blocking(node, "saved.db")
        save_snapshot_blocking(node, "saved.db", plaintext=True)


@pytest.mark.long
def test_backup_script(node):
    Path("backups").mkdir()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = os.environ | {"PATH": path, "BACKUP_DIR": "backups", "ETCDCTL_ENDPOINTS": node.client_urls[0]}
    refused = subprocess.run(["sh", SCRIPT], env=variables, capture_output=True, text=True, check=False)
    assert refused.returncode == 1
    assert "BACKUP_KEY_FILE" in refused.stderr
    assert not list(Path("backups").iterdir())
    subprocess.run(["sh", SCRIPT], env=variables | {"BACKUP_PLAINTEXT": "1"}, check=True)
    assert revealing()


@pytest.mark.parametrize("settings", [{}, ENCRYPTED])
def test_slow_request_names_its_key_only_without_encryption(settings, caplog):
    with open_node_blocking(data_dir="data", warning_unary_request_duration="1ns", **settings) as node:
        node.put("patients/ada", b"")
    assert "slow_request" in caplog.text
    assert ("patients/ada" in caplog.text) == (not settings)


#: A lock warns of an ordinary key under its name. The exception is logged as a consumer logs a job's.
WARNING_TASK = """
import contextlib, logging, trio
from trimaran.hooks import hookimpl
from trimaran.hooks.tasks import RunsOn, TaskPlugin
async def run(client):
    key = "patients/ada"
    await client.put(key, b"")
    with contextlib.suppress(TimeoutError):
        async with client.lock("patients", timeout_s=1):
            pass
    try:
        raise KeyError(key)
    except KeyError:
        logging.getLogger("trimaran.client").exception("a job has failed")
    await client.put("done", b"")
    await trio.sleep_forever()
@hookimpl
def trimaran_tasks():
    return TaskPlugin("warns", "", lambda options: run, RunsOn.ONE_MEMBER)
"""


@pytest.mark.long
@pytest.mark.parametrize("settings", [{}, ENCRYPTED], ids=["plain", "encrypted"])
def test_client_of_a_task_names_keys_in_the_hosts_log_only_without_encryption(settings):
    Path("warns.py").write_text(WARNING_TASK)
    with open_store_blocking("data", tasks=["warns.py"], **settings) as store:
        wait_for("the task", lambda: store.get("done"))
    check_warnings(Path("data/trimaran.run/host.log").read_text(), names_keys=not settings)


@pytest.mark.long
def test_client_of_a_task_names_no_keys_in_an_encrypted_servers_log(tmp_path):
    Path("warns.py").write_text(WARNING_TASK)
    flags = ("--tasks", str(tmp_path / "warns.py"), "--wrappers", "encrypted")
    option = ("--plugin-option", f"wrapper.encrypted.key_file={tmp_path / 'data.key'}")
    with running(trimaran(tmp_path / "server", *flags, *option)) as server, connect_blocking(server.url) as client:
        wait_for("the task", lambda: client.get("done"))
    check_warnings((server.directory / "server.log").read_text(), names_keys=False)


def check_warnings(log, *, names_keys):
    assert "which is not a lock's key" in log
    assert "KeyError" in log
    assert ("patients/ada" in log) == names_keys
