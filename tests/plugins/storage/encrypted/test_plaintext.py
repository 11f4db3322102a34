"""An encrypted store's data reaches no file or log in clear text unasked."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.plugins.commands.composed import cli
from tests.servers import free_ports
from trimaran import open_node_blocking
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
