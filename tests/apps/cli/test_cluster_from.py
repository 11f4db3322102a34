"""`trimaran cluster init --from`."""

import json
import re
import shlex
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.apps.cli.composed import as_root, cli, files, read_until, shell, started
from tests.servers import free_ports
from trimaran import ConfigError, open_node_blocking, open_store_blocking
from trimaran.hooks.loader import Plugins
from trimaran.recipes import save_snapshot_blocking
from trimaran.runtime.storage.stores import open_directory
from trimaran_cli.deployment import seeding
from trimaran_cli.deployment.existing import MemberFolder
from trimaran_settings.keywords import resolve

ENCRYPTED = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}
LIMITS = {"prefixes": {"a.b/": {"max_keys": 5}}, "max_leases": 3}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cli("encryption", "add-key", "data.key")


def init(source, *flags, code=0):
    return cli("cluster", "init", "prod", "--port", free_ports(6), "--from", source, *flags, code=code)


def far():
    """A backup that is not beside the store."""
    Path("far").mkdir(exist_ok=True)
    return Path("far").absolute()


def closed_store(**settings):
    with open_node_blocking(data_dir="old/data", **settings) as node:
        node.put("k", b"v")


@pytest.mark.parametrize("settings", [{}, {"storage": "lmdb", "wal_dir": "old/wal"}, ENCRYPTED])
def test_closed_store_is_copied_and_unchanged(settings):
    closed_store(**settings)
    before = files(Path("old"))
    assert "Copied revision 2 " in init("old/data")
    assert files(Path("old")) == before
    assert ("encrypted" in Path("prod/m3/data/format").read_text()) == (settings is ENCRYPTED)


def test_encrypted_store_without_a_record_needs_its_key():
    closed_store(**ENCRYPTED)
    Path("old/data/trimaran.settings").unlink()
    assert "--encryption-key-file" in init("old/data", code=1)
    init("old/data", "--encryption-key-file", "data.key")


def test_failure_leaves_nothing():
    closed_store(wal_dir="wal")
    shutil.rmtree("wal")
    Path("wal").mkdir()
    Path("bad.db").write_bytes(b"x" * 9000)
    for source in ("bad.db", "old", "old/data"):
        assert "cannot create the cluster" in init(source, code=1)
        assert not list(Path("prod").glob("*"))


def test_no_member_can_start_before_all_have_the_data(monkeypatch):
    async def checking(*arguments, restore=seeding.restore_state):
        for name in ("m1", "m2", "m3"):
            with pytest.raises(ConfigError, match="has not finished"):
                resolve({"config_file": f"prod/{name}/member.toml"})
        return await restore(*arguments)

    closed_store()
    monkeypatch.setattr(seeding, "restore_state", checking)
    init("old/data")


def refusal(source, *flags):
    before = files(Path.cwd())
    output = init(source, *flags, code=1)
    assert files(Path.cwd()) == before
    assert not Path("prod").exists()
    return output


def test_open_store_is_refused_and_its_snapshot_is_copied():
    with open_node_blocking(data_dir="data") as node:
        node.put("k", b"v")
        output = init("data", code=1)
        assert "data is open" in output
        assert "snapshot save snapshot.db`, and pass --from snapshot.db" in output
        assert not Path("prod").exists()
        save_snapshot_blocking(node, "snapshot.db")
        assert "Copied revision 2 " in init("snapshot.db")


def printed_flags(output):
    return [word for flags in re.findall("(?:again with|: pass) (--.*)", output) for word in shlex.split(flags)]


def test_store_without_protections_reports_only_the_backup():
    closed_store()
    output = init("old/data")
    assert "The backup now goes to prod/backup, beside the data" in output
    assert "Not carried over" not in output


@pytest.mark.long
def test_directory_that_is_behind_its_backup_is_refused():
    Path("far").mkdir()
    for name in ("old", "new"):
        with open_store_blocking(name, open_timeout_s=200, backup_url="far", backup_restore=True) as store:
            store.increment("runs")
    assert "is behind its backup" in refusal("old")
    with pytest.raises(ConfigError):
        open_store_blocking("old", open_timeout_s=200)
    assert "its backup" in refusal("old")
    cli("get", "runs", "--endpoints", "./new")
    init("new")
    shutil.rmtree("prod")
    shutil.rmtree("far")
    assert "cannot be compared with its backup" in refusal("new")
    cli("forget", "new", "backup_url")
    init("new")


@pytest.mark.parametrize("is_server", [False, True], ids=["embedded", "server"])
def test_directory_of_a_node_that_is_behind_its_backup_is_refused(is_server):
    Path("far").mkdir()
    for name in ("old", "new"):
        with open_node_blocking(data_dir=name, backup_url="far", backup_restore=True) as node:
            node.increment("runs")
        if is_server:  # it leaves neither
            Path(name, "trimaran.settings").unlink()
            Path(name, "trimaran.backup").unlink()
    output = refusal("old")
    assert "is behind its backup" in output
    assert ("trimaran.archive away" in output, "trimaran forget" in output) == (is_server, not is_server)
    init("new")
    shutil.rmtree("prod")
    Path("old/trimaran.archive").unlink() if is_server else cli("forget", "old", "backup_url")
    init("old")


def test_store_that_has_not_recorded_its_backups_url_is_refused_until_it_has_run():
    closed_store(backup_url=far())
    file = Path("old/data/trimaran.archive")
    file.write_text(json.dumps({name: value for name, value in json.loads(file.read_text()).items() if name != "url"}))
    assert "cannot be compared with its backup" in refusal("old/data")
    closed_store(backup_url=far())
    init("old/data")


def test_server_whose_backup_was_forgotten_is_copied_without_one():
    closed_store(backup_url=far())
    Path("old/data/trimaran.settings").unlink()
    cli(*shlex.split(re.search("first run: trimaran (.*)", refusal("old/data", "--no-backup"))[1]))
    init("old/data", "--no-backup")


def test_copy_from_a_backup_that_has_never_run_is_not_compared():
    closed_store(backup_url=far())
    cli("snapshot", "restore", "far", "--data-dir", "restored")
    closed_store(backup_url=far())
    assert "Copied revision 2 " in init("restored")


def test_missing_protections_are_refused_and_the_printed_flags_carry_them_over():
    limits = {"admission.limits": LIMITS}
    closed_store(
        backup_url=far(),
        backup_key_file="data.key",
        audit_log=Path("a").absolute(),
        admission="limits",
        plugin_options=limits,
    )
    output = refusal("old/data")
    assert output.count(": pass --") == 3
    flags = [each.replace("FILE", "data.key") for each in printed_flags(output)]
    output = init("old/data", "--backup-url", "far/cluster", *flags)
    assert f"The backup now goes to {Path('far/cluster').absolute()}.\n" in output
    assert "Not carried over" not in output
    options = resolve({"config_file": "prod/m2/member.toml"}).config.plugin_options
    assert Path(options["observer.audit"]["file"]).match("prod/m2/audit.log")
    assert options["admission.limits"] == LIMITS | {"max_leases": "3"}


def test_printed_command_drops_the_refused_protections():
    closed_store(backup_url=far(), admission=[lambda request: None])
    output = refusal("old/data", "--no-backup")
    assert "file in --admission" in output
    assert "the backup: pass a new URL" in output
    cli(*shlex.split(re.search("first run: trimaran (.*)", output)[1]))
    init("old/data", "--no-backup")


def test_check_needs_its_options():
    closed_store(admission="limits", plugin_options={"admission.limits": LIMITS})
    assert "the options of admission=limits" in refusal("old/data", "--admission", "limits")
    output = init("old/data", "--admission", "limits", "--plugin-option", "admission.limits.max_leases=4")
    assert re.search("Not carried over: the options of admission=limits.*limits.prefixes=", output)


def test_encrypted_store_becomes_a_plain_cluster_only_on_request():
    closed_store(**ENCRYPTED)
    assert "--plaintext" in refusal("old/data", "--wrappers", "")
    init("old/data", "--plaintext")
    assert "encrypted" not in Path("prod/m1/data/format").read_text()


def test_settings_without_a_flag_are_listed():
    Path("policy.toml").write_text('[roles.all]\nembedded = true\nallow = [{ prefix = "", access = "readwrite" }]')
    access = {"authorization": "policy", "policy_file": "policy.toml"}
    closed_store(auto_compaction_retention="720h", quota_backend_bytes=8 << 30, max_txn_ops=9, storage="lmdb", **access)
    output = init("old/data")
    for remedy in ("--storage lmdb", "max_txn_ops", "auto-compaction-retention", "quota-", "policy.toml"):
        assert remedy in output


TASK = """
import trio
from trimaran.hooks import hookimpl
from trimaran.hooks.tasks import RunsOn, TaskPlugin

async def wait(client):
    await trio.sleep_forever()

@hookimpl
def trimaran_tasks():
    return TaskPlugin("reconciler", "waits", lambda options: wait, RunsOn.ONE_MEMBER)
"""


@pytest.mark.long
def test_tasks_are_listed():
    Path("reconciler.py").write_text(TASK)
    open_store_blocking("data", open_timeout_s=200, tasks=["reconciler.py"]).close()
    assert "Not carried over: the tasks (reconciler)" in init("data")


def test_expired_keys_are_deleted(monkeypatch):
    with open_node_blocking(data_dir="data") as node:
        node.put("ended", b"older")
        node.put("ended", b"", ttl_s=5000)
        node.put("kept", b"", ttl_s=9000)
        node.put("rewritten", b"", ttl_s=5000)
        revision = node.put("rewritten", b"").revision
    monkeypatch.setattr(seeding, "time", SimpleNamespace(time=lambda: time.time() + 8000))
    assert f"Copied revision {revision + 1} " in init("data")
    cli("check", "prod/m2/data")
    with closing(open_directory(MemberFolder(Path("prod/m2")).config, Plugins())) as opened:
        records = opened.state.revisions((revision + 1, 0), 10)
    assert [(each.key, each.tombstone) for each in records] == [(b"ended", True)]


@pytest.mark.long
def test_moved_store_keeps_its_backup_and_denied_commands_name_the_profile(tmp_path):
    with open_store_blocking("data", open_timeout_s=200, backup_url="far", audit_log="audit") as store:
        store.put("k", b"v")
    flags = printed_flags(init("data", code=1))
    flags += printed_flags(init("data", *flags))
    assert str(tmp_path / "far/cluster") in flags
    shutil.rmtree("prod")
    init("data", *flags)
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        for command in ("top --once", "compact 1", "member list", "endpoint hashkv", "doctor", "snapshot save x"):
            output = shell(tmp_path, f"trimaran --endpoints ./prod/m1/data {command} 2>&1 || true")
            assert f"`. {tmp_path}/prod/client/env`" in output, command
            assert "role" not in output.replace(str(tmp_path), "")
        as_root(tmp_path / "prod", f"trimaran snapshot save x {re.search('--endpoints .*', output)[0]}")
        shutil.rmtree("prod/client")
        assert "client/env, on the machine" in shell(tmp_path, "trimaran --endpoints ./prod/m1/data compact 1", code=1)
    assert not list(Path("far").rglob("aside-*"))
    assert Path("prod/m1/audit.log").stat().st_size


CRASHING = """
import os, trimaran
node = trimaran.open_node_blocking(data_dir="data")
node.put("k", b"old")
node.put("k", b"new", ttl_s=9000)
os._exit(0)
"""


@pytest.mark.long
def test_cluster_has_the_keys_history_and_leases_of_a_crashed_store(tmp_path):
    subprocess.run([sys.executable, "-c", CRASHING], check=True)
    before = files(Path("data"))
    init("data")
    assert files(Path("data")) == before
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        found = as_root(tmp_path / "prod", "trimaran get k; trimaran get k --rev 2; trimaran lease list")
    assert found.startswith("k\nnew\nk\nold\nfound 1 leases")


@pytest.mark.long
@pytest.mark.cluster
def test_keys_keep_only_the_rest_of_their_ttl(monkeypatch):
    with open_node_blocking(data_dir="data") as node:
        node.put("ended", b"", ttl_s=5000), node.put("kept", b"", ttl_s=9000)
        leases = [kv.lease for kv in node.get_prefix("")]
    monkeypatch.setattr(seeding, "time", SimpleNamespace(time=lambda: time.time() + 8000))
    init("data")
    with started(Path("prod")) as runner:
        read_until(runner)
        outputs = [as_root(Path("prod"), f"trimaran lease timetolive {each:x} -w json") for each in leases]
    assert [round(json.loads(each)["ttl"], -3) for each in outputs] == [0, 1000]
