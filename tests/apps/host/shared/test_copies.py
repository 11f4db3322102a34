"""A backup and an audit log belong to one directory: a copy or a restore needs its own, or has to be adopted."""

import re
import shlex
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

import trimaran
from tests.apps.host.shared.hosts import guest
from tests.plugins.tasks.backup.live import cli, contents
from trimaran import errors, open_node_blocking, open_store_blocking
from trimaran_backup.errors import ArchiveError
from trimaran_support import belongings, swapping

BOTH = {"backup_url": "backup", "audit_log": "audit.log"}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def put(data_dir, key, **settings):
    with open_node_blocking(data_dir=data_dir, **settings) as node:
        node.put(key, b"")


def refusal(data_dir, opening=open_node_blocking, **settings):
    with pytest.raises(trimaran.ConfigError) as refused:
        opening(data_dir=data_dir, **settings)
    return str(refused.value)


def run_advice(text):
    cli(*shlex.split(re.findall("`trimaran (.*?)`", text)[-1]))


def current_keys(url="backup"):
    """What an automatic restore gets."""
    shutil.rmtree("automatic", ignore_errors=True)
    cli("snapshot", "restore", url, "--if-needed", "--data-dir", "automatic")
    with open_node_blocking(data_dir="automatic") as node:
        return [each.name for each in node.get_prefix("")]


def restore(how, *flags):
    """Make the directory `restored` from the closed store `data`. Returns the command's output."""
    if how == "salvage":
        return cli("salvage", "data", "restored").output
    source = "backup"
    if how == "snapshot":
        shutil.copytree("data", "saved")
        cli("--endpoints", "./saved", "snapshot", "save", source := "snapshot.db")
    return cli("snapshot", "restore", source, "--data-dir", "restored", *flags).output


@pytest.mark.parametrize("opening", [open_node_blocking, pytest.param(open_store_blocking, marks=pytest.mark.long)])
def test_copy_is_refused_with_each_place_of_its_original(opening):
    put("data", "a", **BOTH)
    shutil.copytree("data", "copy")
    before = contents(Path("backup")), Path("audit.log").read_bytes()
    assert "give this one another backup_url and audit_log" in refusal("copy", opening, **BOTH)
    assert "another audit_log." in refusal("copy", opening, **BOTH | {"backup_url": "other"})
    put("copy", "junk", backup_url="other", audit_log="other.log")
    assert "another backup_url." in refusal("copy", opening, **BOTH | {"audit_log": "other.log"})
    assert (contents(Path("backup")), Path("audit.log").read_bytes()) == before
    put("data", "b", **BOTH)
    assert current_keys() == ["a", "b"]


def test_server_is_refused_on_a_copy():
    put("data", "a", backup_url="backup")
    shutil.copytree("data", "copy")
    flags = ["--data-dir=copy", "--backup-url=backup", "--listen-client-urls=http://127.0.0.1:0"]
    assert "copy is a copy" in cli("serve", *flags, exit_code=1).output


def test_forgetting_the_backup_does_not_make_a_copy_its_owner():
    put("data", "a", backup_url="backup")
    shutil.copytree("data", "copy")
    run_advice(refusal("copy"))
    put("copy", "junk")
    assert "is a copy" in refusal("copy", backup_url="backup")


def test_copy_with_a_backup_of_its_own_does_not_adopt_the_audit_log():
    put("data", "a", **BOTH)
    shutil.copytree("data", "copy")
    Path("other").mkdir()
    assert "another audit_log." in refusal("copy", audit_log="audit.log", backup_url="other", backup_restore=True)


def test_renamed_store_and_copy_of_everything_need_no_adoption(tmp_path, monkeypatch):
    (home := tmp_path / "app").mkdir()
    monkeypatch.chdir(home)
    put("old", "a", **BOTH)
    Path("old").rename("data")
    put("data", "b", **BOTH)
    monkeypatch.chdir(shutil.copytree(home, tmp_path / "staging"))
    put("data", "c", **BOTH)
    assert (current_keys(), current_keys(home / "backup")) == (["a", "b", "c"], ["a", "b"])


@pytest.mark.parametrize("ignored", [(), ("lock",)])
def test_store_that_was_moved_by_copying_continues_after_the_command_in_the_error(ignored):
    put("old", "a", **BOTH)
    shutil.copytree("old", "data", ignore=shutil.ignore_patterns(*ignored))
    run_advice(refusal("data", **BOTH))
    put("data", "b", **BOTH)
    assert current_keys() == ["a", "b"]
    assert "older copy" in refusal("old", **BOTH)


@pytest.mark.parametrize("way", ["variable", "backup_restore", "--if-needed"])
def test_store_whose_files_are_renumbered_at_each_start_keeps_starting(monkeypatch, way):
    Path("backup").mkdir()
    settings = BOTH | {"backup_restore": way == "backup_restore"}
    if way == "variable":
        monkeypatch.setenv("TRIMARAN_ADOPT", "data")
    for key in "abc":
        if way == "--if-needed":
            cli("snapshot", "restore", "backup", "--if-needed", "--data-dir", "data")
        put("data", key, **settings)
        Path("data").rename(f"before-{key}")
        shutil.copytree(f"before-{key}", "data")
    assert current_keys() == ["a", "b", "c"]


def test_variable_adopts_only_the_directory_that_it_names(monkeypatch):
    monkeypatch.setenv("TRIMARAN_ADOPT", "data")
    put("data", "a", **BOTH)
    shutil.copytree("data", "copy")
    assert "is a copy" in refusal("copy", **BOTH)


@pytest.mark.parametrize("how", ["archive", "salvage", pytest.param("snapshot", marks=pytest.mark.long)])
def test_restore_needs_a_new_place_or_adoption(how):
    put("data", "a", **BOTH)
    step = re.search("next run: trimaran (.*)", restore(how))[1]
    put("restored", "b")
    assert "give this one another backup_url and audit_log" in refusal("restored", **BOTH)
    assert current_keys() == ["a"]
    cli(*shlex.split(step))
    put("restored", "c", **BOTH)
    assert current_keys() == ["a", "b", "c"]


def test_trial_restore_stays_refused_after_it_has_had_places_of_its_own():
    put("data", "a", **BOTH)
    restore("archive")
    for key in "bc":
        put("restored", key, backup_url="other", audit_log="other.log")
    assert "is a restore" in refusal("restored", **BOTH)


def test_restore_can_adopt_at_once():
    put("data", "a", **BOTH)
    assert "next run" not in restore("archive", "--adopt")
    put("restored", "b", **BOTH)
    assert current_keys() == ["a", "b"]


def test_salvaged_store_does_not_replace_the_backup_through_backup_restore():
    put("data", "a", backup_url="backup")
    restore("salvage")
    put("data", "b", backup_url="backup")
    with pytest.raises(trimaran.StorageError, match="another store's backup"):
        open_node_blocking(data_dir="restored", backup_url="backup", backup_restore=True)
    assert current_keys() == ["a", "b"]


def test_restore_is_refused_while_the_backup_cannot_be_listed():
    put("data", "a", backup_url="backup")
    restore("archive")
    Path("file").touch()
    assert "cannot be checked" in refusal("restored", backup_url="file")


def test_directory_of_an_earlier_release_counts_as_the_original():
    put("data", "a", **BOTH)
    shutil.copytree("data", "moved", ignore=shutil.ignore_patterns(belongings.FILE))
    put("moved", "b", **BOTH)
    assert current_keys() == ["a", "b"]


def test_damaged_file_is_refused():
    put("data", "a", **BOTH)
    Path("data", belongings.FILE).write_text("{")
    with pytest.raises(trimaran.StorageError, match="is damaged"):
        open_node_blocking(data_dir="data", **BOTH)


@pytest.mark.long
def test_running_trial_keeps_its_host_if_a_process_adds_the_originals_backup():
    put("data", "a", backup_url="backup")
    restore("archive")
    with open_store_blocking("restored") as trial:
        assert "is a restore" in refusal("restored", open_store_blocking, backup_url="backup")
        trial.put("junk", b"")
    assert current_keys() == ["a"]


@pytest.mark.long
def test_command_on_a_copy_leaves_the_originals_audit_log_alone(tmp_path):
    put("data", "a", audit_log="audit.log")
    shutil.copytree("data", "copy")
    before = Path("audit.log").read_bytes()
    with guest(tmp_path / "copy") as client, pytest.raises(errors.ApiError) as refused:
        client.delete("a")
    run_advice(str(refused.value))
    with guest(tmp_path / "copy") as client:
        assert client.delete("a").deleted == 1
    assert Path("audit.log").read_bytes() == before


@pytest.mark.parametrize("opening", [open_node_blocking, open_store_blocking])
@pytest.mark.parametrize(
    "settings",
    [
        {"backup_url": "backup"},
        {"audit_log": "logs/../audit.log"},
        {"tasks": "backup", "plugin_options": {"tasks.backup": {"url": "backup"}}},
        {"observers": "audit", "plugin_option": "observer.audit.file=audit.log"},
    ],
)
def test_relative_place_is_refused_from_another_folder(tmp_path, opening, settings):
    assert "make it absolute" in refusal(tmp_path / "app/data", opening, **settings)
    assert not list(tmp_path.iterdir())


def test_error_for_a_relative_place_advises_no_path_in_the_wrong_folder(tmp_path):
    text = refusal(tmp_path / "app/data", audit_log="audit.log")
    assert "If the store already uses one, pass the absolute path of that one" in text
    assert str(tmp_path) not in text


def test_server_refuses_a_relative_place_from_another_folder():
    assert "make it absolute" in cli("serve", "--data-dir=app/data", "--audit-log=audit.log", exit_code=2).output


def test_relative_place_works_through_links_to_the_stores_folder(tmp_path, monkeypatch):
    for name in ("data", "backup"):
        (tmp_path / "shared" / name).mkdir(parents=True)
        (tmp_path / "release").mkdir(exist_ok=True)
        (tmp_path / "release" / name).symlink_to(tmp_path / "shared" / name)
    monkeypatch.chdir("release")
    put("data", "a", backup_url="backup")
    assert "make it absolute" in refusal("data", **BOTH)


def test_disk_that_is_not_mounted_is_noticed(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("trimaran_backup.archiver.STOP_S", 1.0)
    url = str(tmp_path / "mount/shop")
    (tmp_path / "mount").mkdir()
    put("plain", "a")
    for data_dir in ("new", "plain"):
        assert "mount its disk" in refusal(data_dir, backup_url=url)
    Path(url).mkdir()
    put("data", "a", backup_url=url)
    (tmp_path / "mount/shop").rename("unmounted")
    put("data", "b", backup_url=url)
    assert ("mount its disk" in caplog.text, Path(url).exists()) == (True, False)


@pytest.mark.parametrize("flag", ["--adopt", "--if-needed"])
def test_copy_of_an_adopted_restore_is_refused(flag):
    put("data", "a", backup_url="backup")
    restore("archive", flag)
    shutil.copytree("restored", "copy")
    assert "is a copy" in refusal("copy", backup_url="backup")
    put("restored", "b", backup_url="backup")
    assert current_keys() == ["a", "b"]


def test_if_needed_adopts_a_directory_that_was_restored_by_hand():
    put("data", "a", **BOTH)
    restore("archive")
    assert "is a restore" in refusal("restored", **BOTH)
    assert "nothing to restore" in cli("snapshot", "restore", "backup", "--if-needed", "--data-dir", "restored").output
    put("restored", "b", **BOTH)
    assert current_keys() == ["a", "b"]


@pytest.mark.parametrize("url", ["empty", "unlistable"])
@pytest.mark.parametrize("how", ["archive", "salvage"])
def test_if_needed_with_another_url_does_not_adopt_a_trial(how, url):
    put("data", "a", **BOTH)
    restore(how)
    Path("empty").mkdir()
    Path("unlistable").touch()
    assert "nothing to restore" in cli("snapshot", "restore", url, "--if-needed", "--data-dir", "restored").output
    assert "give this one another backup_url and audit_log" in refusal("restored", **BOTH)


def test_restore_with_a_backup_of_its_own_does_not_adopt_the_audit_log():
    put("data", "a", **BOTH)
    restore("archive")
    Path("other").mkdir()
    assert "another audit_log." in refusal("restored", audit_log="audit.log", backup_url="other", backup_restore=True)


def test_restore_with_backup_restore_starts_if_the_check_cannot_list_the_archive(monkeypatch):
    put("data", "a", **BOTH)
    restore("archive")
    monkeypatch.setattr("trimaran_backup.places.listing", Mock(side_effect=ArchiveError("down")))
    put("restored", "b", **BOTH, backup_restore=True)
    assert current_keys() == ["a", "b"]


@pytest.mark.parametrize("restores", [False, True])
def test_copy_of_an_adopted_restore_stays_a_copy_with_places_of_its_own(restores):
    put("data", "a", **BOTH)
    restore("archive", "--adopt")
    shutil.copytree("restored", "copy")
    Path("other").mkdir()
    for key in "bc":
        put("copy", key, backup_url="other", audit_log="other.log", backup_restore=restores)
    assert "give this one another backup_url and audit_log" in refusal("copy", **BOTH)


@pytest.mark.parametrize("way", ["variable", "backup_restore"])
def test_copy_of_an_adopted_restore_becomes_the_original_if_its_start_adopts_it(monkeypatch, way):
    put("data", "a", **BOTH)
    restore("archive", "--adopt")
    shutil.copytree("restored", "copy")
    if way == "variable":
        monkeypatch.setenv("TRIMARAN_ADOPT", "copy")
    put("copy", "b", **BOTH, backup_restore=way == "backup_restore")
    assert belongings.read_belongings(Path("copy")).origin is belongings.Origin.ORIGINAL


def test_store_that_is_set_aside_counts_as_a_copy():
    put("data", "a", **BOTH)
    with swapping.beside(Path("data"), "old") as (new, _):
        put(new, "b")  # like the next store of a member that was forced out, it has no places
    aside = swapping.finish_swap(Path("data"))
    assert not Path("data", belongings.FILE).exists()
    places = {name: str(Path(path).absolute()) for name, path in BOTH.items()}
    assert "give this one another backup_url and audit_log" in refusal(aside, **places)


def test_adoption_outlasts_a_failed_listing(monkeypatch):
    put("data", "a", backup_url="backup")
    restore("salvage")
    cli("backup", "adopt", "restored")
    with monkeypatch.context() as outage:
        outage.setattr("trimaran_backup.starting.listing", Mock(side_effect=ArchiveError("down")))
        outage.setattr("trimaran_backup.starting.BackupStart._is_new_url", False)  # as if it began after that check
        assert "cannot be listed: down" in refusal("restored", backup_url="backup")
    put("restored", "b", backup_url="backup")
    assert current_keys() == ["a", "b"]


def test_copy_is_refused_while_the_audit_log_is_rotated():
    put("data", "a", audit_log="audit.log")
    shutil.copytree("data", "copy")
    Path("audit.log").rename("audit.log.1")
    assert "another audit_log" in refusal("copy", audit_log="audit.log")


@pytest.mark.long
def test_refused_start_does_not_lock_commands_out_of_a_restore():
    put("data", "a", backup_url="backup")
    restore("archive")
    refusal("restored", open_store_blocking, backup_url="backup")
    assert cli("--endpoints", "./restored", "get", "a").stdout.startswith("a")


@pytest.mark.long
def test_commands_need_the_record_of_a_restore_whose_program_has_run():
    put("data", "a", backup_url="backup")
    restore("archive")
    policy = Path("policy.toml").absolute()
    policy.write_text("[roles.app]\nembedded = true\nadmin = true")
    open_store_blocking("restored", authorization="policy", policy_file=policy).close()
    Path("restored/trimaran.settings").unlink()
    assert "no current trimaran.settings" in cli("--endpoints", "./restored", "get", "a", exit_code=1).output
