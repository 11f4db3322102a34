"""Starts that would lose a backup or its data: each is refused, changes nothing, and has a remedy that works."""

import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.apps.host.shared.hosts import until
from tests.plugins.tasks.backup.live import archived, cli, contents, logged, metrics
from tests.plugins.tasks.backup.overlapping import node, run
from trimaran import ConfigError, StartupError, StorageError, open_node_blocking
from trimaran_backup import ownership
from trimaran_backup.directory import Directory
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_note, write_note
from trimaran_backup.options import BackupOptions
from trimaran_backup.starting import BackupStart
from trimaran_backup.urls import open_destination

pytestmark = pytest.mark.usefixtures("quick_archive")
MANUAL = {"backup_restore": False}
PEERS = dict.fromkeys(("listen_peer_urls", "initial_advertise_peer_urls"), "unix://a:1")


@contextmanager
def refused(error, message, unchanged="."):
    before = contents(Path(unchanged))
    with pytest.raises(error, match=message):
        yield
    assert contents(Path(unchanged)) == before


# The backup's directory.


def test_automatic_restore_needs_the_directory():
    with refused(StorageError, "does not exist: mount its disk, or for a new backup, run `mkdir -p .*/missing`"):
        run("data", backup_url="missing")
    os.mkdir("missing")
    assert run("data", backup_url="missing") == 1


def test_restore_if_needed_needs_the_directory():
    command, before = ("snapshot", "restore", "missing", "--data-dir", "data", "--if-needed"), contents(Path())
    assert "mkdir -p" in cli(*command, exit_code=1).stderr
    assert contents(Path()) == before
    os.mkdir("missing")
    cli(*command)


@pytest.mark.parametrize("state", ["new", "existing", "auto"])
def test_empty_member_of_a_cluster_needs_the_directory(state):
    cluster = {"initial_cluster": "default=unix://a:1,b=unix://b:1", "initial_cluster_state": state}
    with refused(ConfigError, "mkdir -p .*/missing"):
        node("data", backup_url="missing", **MANUAL, **PEERS, **cluster)


@pytest.mark.parametrize("is_clustered", [False, True], ids=["with backup_restore", "in a cluster"])
def test_member_with_data_starts_without_the_directory_and_never_creates_it(caplog, is_clustered):
    settings = PEERS | {"backup_restore": not is_clustered, "backup_interval": "0.2s"}
    with node("data", **settings) as store:
        if is_clustered:
            store.cluster.add(["unix://b:1"], learner=True)
    shutil.rmtree("backup")
    with node("data", **settings) as store:
        revision = store.put("k", b"").revision
        until(lambda: "mount its disk" in "".join(logged(caplog, "backup_failed")))
    assert not os.path.exists("backup")
    with node("data", **settings):
        os.mkdir("backup")
        assert archived("backup").tip.revision == revision


def test_lone_store_without_backup_restore_creates_a_directory_beside_itself():
    assert [run("data", backup_url="new", **MANUAL), run("next", backup_url="new")] == [1, 2]


@pytest.mark.parametrize("prefix", ["${ENV}/", "$ENV/", "$env", "app-$ENV/", "$(ENV)/", "{{ env }}/", "%ENV%/"])
def test_variable_in_an_s3_url_is_refused(prefix):
    with pytest.raises(ValueError, match=r"variable .*which nothing expands"):
        BackupOptions(f"s3://backups/{prefix}")


def test_variable_in_the_url_is_refused_but_such_an_archive_can_be_restored():
    run("first")
    os.rename("backup", "${STAGE}")
    with refused(StartupError, r"the variable \${STAGE}, which nothing expands"):
        run("data", backup_url="${STAGE}")
    cli("snapshot", "restore", "${STAGE}", "--data-dir", "data")


# A new store.


def test_no_store_is_created_beside_a_snapshot():
    run("first")
    with refused(ConfigError, "has a backup.*choose another backup_url.*pass backup_restore"):
        run("data", **MANUAL)
    assert [run("data"), run("new", backup_url="another", **MANUAL)] == [2, 1]


def test_refused_member_of_a_new_cluster_still_counts_as_empty():
    run("first")
    member = {"initial_cluster": "default=unix://a:1,b=unix://b:1", **MANUAL, **PEERS}
    for _ in range(2):
        with refused(ConfigError, "has a backup.*restore it with `trimaran cluster restore`", unchanged="backup"):
            node("data", **member)
    with refused(ConfigError, "mkdir -p .*/missing"):
        node("data", backup_url="missing", **member)


def test_directory_of_a_refused_member_takes_a_restore():
    run("first")
    with pytest.raises(ConfigError, match="has a backup"):
        node("data", initial_cluster="default=unix://a:1,b=unix://b:1", **MANUAL, **PEERS)
    cli("snapshot", "restore", "backup", "--data-dir", "data", "--adopt")
    assert run("data", **MANUAL) == 2


def test_no_store_is_created_while_the_archive_cannot_be_listed(monkeypatch):
    with monkeypatch.context() as patched, refused(ConfigError, "cannot be checked: unreachable"):
        patched.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
        run("data", **MANUAL)
    assert run("data", **MANUAL) == 1


def test_emptied_folder_is_no_evidence_of_a_store(tmp_path):
    run("first")
    for file in list(tmp_path.glob("backup/001-*/*")):
        file.unlink()
    assert run("data", **MANUAL) == 1


def test_store_in_memory_starts_beside_a_snapshot():
    run("first")
    assert run("data", storage="memory", **MANUAL) == 1


def test_store_that_began_without_a_backup_refuses_the_archive_of_another():
    run("first")
    open_node_blocking(data_dir="data").close()
    with refused(StorageError, "was created without a backup.*give it another backup_url"):
        run("data", **MANUAL)
    assert run("data", backup_url="another", **MANUAL) == 1


# A store that has data.


def test_store_does_not_start_without_its_backup_until_that_is_forgotten():
    run("data")
    with refused(ConfigError, "trimaran forget .*backup_url"):
        open_node_blocking(data_dir="data")
    cli("forget", "data", "backup_url")
    open_node_blocking(data_dir="data").close()


def test_older_copy_is_refused():
    run("data", **MANUAL)
    shutil.copytree("data", "copy")
    cli("backup", "adopt", "copy")  # like a cloned disk, it now counts as the original
    shutil.copytree("data", "kept")
    run("data", **MANUAL)
    with refused(ConfigError, "is an older copy.*pass backup_restore.*another backup_url"):
        run("copy", **MANUAL)
    assert [run("copy"), run("kept", backup_url="another", **MANUAL)] == [3, 2]


def test_store_with_data_starts_while_its_archive_is_unreachable(monkeypatch):
    run("data", **MANUAL)
    monkeypatch.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
    assert run("data", **MANUAL) == 2


@pytest.fixture
def _killed_store(quick_archive, monkeypatch):
    """`copy` was taken while the store ran, and lacks its second run. `killed` is what the store left."""
    with monkeypatch.context() as patched:
        patched.setattr(ownership.Ownership, "close", Mock())
        with node("data", backup_interval="0.2s", **MANUAL) as store:
            for name in ("copy", "killed"):
                store.increment("runs")
                archived("backup")
                subprocess.run(["cp", "-r", "data", name], check=True)  # closing its files here would release locks
                cli("backup", "adopt", name)  # like a cloned disk, it now counts as the original
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)


@pytest.mark.usefixtures("_killed_store")
def test_copy_of_a_running_store_that_was_killed_later_is_refused():
    for _ in range(2):
        with refused(ConfigError, "is an older copy.*it has revision 2, and the backup has 3", unchanged="backup"):
            run("copy", **MANUAL)
    assert [run("copy", backup_url="another", **MANUAL), run("killed", **MANUAL), run("next")] == [2, 3, 4]


@pytest.mark.usefixtures("_killed_store")
@pytest.mark.parametrize("method", ["force", "salvage", "restore"])
def test_store_that_a_person_has_put_behind_its_backup_starts(method):
    if method == "force":
        node("copy", force_new_cluster=True, **MANUAL).close()
        os.rename("copy", "chosen")
    elif method == "salvage":
        cli("salvage", "copy", "chosen")
    else:
        cli("snapshot", "restore", "backup", "--to-rev", 2, "--data-dir", "chosen")
    cli("backup", "adopt", "chosen")
    assert [run("chosen", **MANUAL), run("chosen", **MANUAL)] == [2, 3]


def assert_backup_of_copy_fails_after_an_outage(monkeypatch, caplog):
    before = contents(Path("backup"))
    with monkeypatch.context() as outage:
        outage.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
        with node("copy", backup_interval="0.2s", listen_client_urls="http://127.0.0.1:0", **MANUAL) as store:
            for _ in range(5):  # beyond the archive's revision
                store.increment("runs")
            outage.undo()
            until(
                lambda: "older copy" in "".join(logged(caplog, "backup_failed")) or len(list(Path().glob("*/00*"))) > 1
            )
            found = metrics(store)
    assert contents(Path("backup")) == before
    assert (found["newest_timestamp_seconds"], found["failures_total"] > 0) == (0, True), "what `doctor` reports"


def test_older_copy_that_starts_during_an_outage_never_takes_over_the_backup(monkeypatch, caplog):
    run("data", **MANUAL)
    shutil.copytree("data", "copy")
    cli("backup", "adopt", "copy")
    run("data", **MANUAL)
    assert_backup_of_copy_fails_after_an_outage(monkeypatch, caplog)
    with refused(ConfigError, "is an older copy"):
        run("copy", **MANUAL)
    assert [run("copy", backup_url="another", **MANUAL), run("data", **MANUAL), run("next")] == [7, 3, 4]


@pytest.mark.usefixtures("_killed_store")
def test_copy_of_a_killed_store_never_takes_over_the_backup_even_once_it_has_more_revisions(monkeypatch, caplog):
    assert_backup_of_copy_fails_after_an_outage(monkeypatch, caplog)
    before = contents(Path("backup"))
    run("copy", **MANUAL)
    assert contents(Path("backup")) == before
    assert [run("killed", **MANUAL), run("next")] == [3, 4]


@pytest.fixture
def _new_url_may_be_unreachable(monkeypatch):
    """Release 0.9 starts a store whose new backup cannot be reached, and its directory is then in this state."""
    monkeypatch.setattr(BackupStart, "_is_new_url", False)


@pytest.mark.usefixtures("_new_url_may_be_unreachable")
def test_copy_from_before_the_first_backup_never_takes_over_the_backup(monkeypatch, caplog):
    open_node_blocking(data_dir="data").close()
    shutil.copytree("data", "copy")
    run("data", **MANUAL)
    assert_backup_of_copy_fails_after_an_outage(monkeypatch, caplog)


def test_owner_that_starts_during_an_outage_continues_its_backup(monkeypatch):
    run("data", **MANUAL)
    with monkeypatch.context() as outage:
        outage.setattr(Directory, "pages", Mock(side_effect=ArchiveError("unreachable")))
        with node("data", **MANUAL) as store:
            store.increment("runs")
            outage.undo()
    assert run("next") == 3


def test_directory_that_an_automatic_restore_has_continued_is_refused():
    run("old"), run("new")
    with refused(ConfigError, "older copy"):
        run("old", **MANUAL)
    assert run("old") == 3


@pytest.mark.usefixtures("_new_url_may_be_unreachable")
def test_store_that_began_without_a_backup_is_compared_once_the_archive_responds(monkeypatch):
    run("real")
    open_node_blocking(data_dir="empty").close()
    with monkeypatch.context() as outage:
        outage.setattr(Directory, "pages", Mock(side_effect=ArchiveError("down")))
        run("empty", **MANUAL)
    with refused(StorageError, "was created without a backup"):
        run("empty", **MANUAL)


# An encrypted store's backup.

ENCRYPTED = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}
BACKUP_KEY = {"backup_key_file": "data.key"}
IF_NEEDED = ("snapshot", "restore", "backup", "--data-dir", "new", "--if-needed", "--encryption-key-file", "data.key")


@pytest.fixture
def _key(quick_archive):
    cli("encryption", "add-key", "data.key")


@pytest.mark.usefixtures("_key")
def test_automatic_restore_does_not_decrypt_a_store():
    run("old", **ENCRYPTED)
    with refused(StorageError, "backup of an encrypted store.*--wrappers encrypted"):
        run("new", **BACKUP_KEY)
    assert not os.path.exists("new")
    assert run("new", **ENCRYPTED) == 2


@pytest.mark.usefixtures("_key")
def test_plain_store_that_is_behind_does_not_decrypt_its_successor():
    run("plain", **BACKUP_KEY)
    run("encrypted", **ENCRYPTED)
    with refused(StorageError, "backup of an encrypted store", "backup"):
        run("plain", **BACKUP_KEY)
    assert not os.path.exists("plain/set-aside")


@pytest.mark.usefixtures("_key")
def test_restore_if_needed_decrypts_only_if_asked():
    run("old", **ENCRYPTED)
    assert "--plaintext" in cli(*IF_NEEDED, exit_code=1).stderr
    assert not os.path.exists("new")
    cli(*IF_NEEDED, "--plaintext")
    assert [run("new", **BACKUP_KEY), run("next", **BACKUP_KEY)] == [2, 3]


@pytest.mark.usefixtures("_key")
def test_plain_store_with_a_backup_key_is_restored_without_asking():
    assert [run("old", **BACKUP_KEY), run("next", **BACKUP_KEY)] == [1, 2]
    assert "revision 3" in cli(*IF_NEEDED).stdout


@pytest.mark.usefixtures("_key")
def test_backup_that_does_not_record_its_encryption_is_restored():
    """Release 0.8 writes only these two fields, and ignores others."""
    run("old", **ENCRYPTED)
    [path] = Path("backup").glob("*/about")
    folder = open_destination(str(path.parent))
    about = json.loads(read_note(folder, "about"))
    write_note(folder, "about", json.dumps({name: about[name] for name in ("retention_s", "incarnations")}).encode())
    assert run("new", **BACKUP_KEY) == 2
