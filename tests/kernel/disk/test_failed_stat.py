"""A failed `stat` is never taken for a missing file."""

import errno
import itertools
import os

import pytest
from click.testing import CliRunner

import trimaran
from trimaran import StartupError, file_status
from trimaran.disk.datadir import open_data_dir
from trimaran.disk.fsync import rename_new
from trimaran.disk.listing import matching
from trimaran.hooks.storage import StorageError
from trimaran_cli import encryption
from trimaran_sqlite import database
from trimaran_sqlite.state import SqliteState

CHECKS = [getattr(file_status, name) for name in ("exists", "lexists", "is_file", "is_dir", "is_symlink", "is_mount")]


def fail_once(patch, name, folder, skipped=0, code=errno.EIO):
    """Fail one call of os.NAME for a path in `folder`. The returned list gets that path."""
    real, count, failed = getattr(os, name), itertools.count(), []

    def call(path, *more, **options):
        if str(path).startswith(str(folder)) and next(count) == skipped:
            failed.append(path)
            raise OSError(code, os.strerror(code), str(path))
        return real(path, *more, **options)

    patch.setattr(os, name, call)
    return failed


@pytest.mark.parametrize("check", CHECKS)
def test_only_a_missing_path_is_false(check, tmp_path):
    (tmp_path / "file").touch()
    assert not any(check(tmp_path / name) for name in ("missing", "file/below", "nul\0"))
    too_long = tmp_path / ("x" * 5000)
    with pytest.raises(OSError, match="too long"):
        check(too_long)
    assert not file_status.unless_too_long(check, too_long)


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES, errno.ESTALE, errno.ELOOP])
@pytest.mark.parametrize("check", CHECKS)
def test_other_errors_are_raised_except_for_a_hint(check, code, tmp_path, monkeypatch):
    fail_once(monkeypatch, "stat", tmp_path, code=code)
    with pytest.raises(OSError, match=os.strerror(code)):
        file_status.unless_too_long(check, tmp_path)
    fail_once(monkeypatch, "stat", tmp_path, code=code)
    assert not file_status.seems(check, tmp_path)


@pytest.fixture
def tree(tmp_path):
    for name in ("a/x.crt", "a/deep/y.crt", "a/.z.crt", "b/x.crt", "top.crt"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "link").symlink_to("b")
    return tmp_path


@pytest.mark.parametrize(
    "pattern", ["*", "./*.crt", "*/x.crt", "*/[!.]*.crt", "a/x.crt", "none/*", "top.crt/*", "a/**/*"]
)
def test_matching_finds_what_glob_finds(pattern, tree):
    assert matching(tree, pattern) == sorted(tree.glob(pattern))


@pytest.mark.parametrize(("name", "pattern"), [("listdir", "*/*.crt"), ("stat", "*/x.crt")])
def test_matching_skips_only_forbidden_folders_and_only_on_request(name, pattern, tree, monkeypatch):
    fail_once(monkeypatch, name, tree / "a", code=errno.EACCES)
    with pytest.raises(PermissionError):
        matching(tree, pattern)
    fail_once(monkeypatch, name, tree / "a", code=errno.EACCES)
    assert matching(tree, pattern, skip_forbidden=True) == [tree / "b/x.crt", tree / "link/x.crt"]
    fail_once(monkeypatch, name, tree / "a")
    with pytest.raises(OSError, match="Input/output"):
        matching(tree, pattern, skip_forbidden=True)


def test_data_directory_may_have_the_longest_name(tmp_path):
    open_data_dir(tmp_path / ("x" * 255)).close()


def test_failed_rename_without_hard_links_leaves_no_empty_file(tmp_path, monkeypatch):
    (tmp_path / "fresh").write_text("data")
    fail_once(monkeypatch, "link", tmp_path, code=errno.EPERM)
    fail_once(monkeypatch, "replace", tmp_path)
    with pytest.raises(OSError, match="Input/output"):
        rename_new(tmp_path / "fresh", tmp_path / "file")
    assert os.listdir(tmp_path) == ["fresh"]


def test_key_file_is_not_replaced_even_if_it_is_reported_as_missing(tmp_path, monkeypatch):
    file = tmp_path / "data.key"
    assert CliRunner().invoke(encryption.add_key, [str(file)]).exit_code == 0
    before = file.read_bytes()
    monkeypatch.setattr(encryption, "exists", lambda _: False)
    assert "cannot write the key file" in CliRunner().invoke(encryption.add_key, [str(file)]).output
    assert file.read_bytes() == before


def test_database_is_not_replaced_even_if_it_is_reported_as_missing(tmp_path, monkeypatch):
    file = tmp_path / "state.db"
    file.write_bytes(b"data")
    monkeypatch.setattr(database, "exists", lambda _: False)
    with pytest.raises(StorageError, match="File exists"):
        SqliteState(file).sync()
    assert file.read_bytes() == b"data"


@pytest.mark.long
def test_start_reports_or_survives_each_failed_stat_and_loses_nothing(tmp_path):
    data, url = tmp_path / "data", str(tmp_path / "backup")
    settings = {"data_dir": data, "backup_url": url, "snapshot_count": 5, "snapshot_catchup_entries": 0}
    with trimaran.open_node_blocking(**settings) as store:
        for number in range(20):
            store.put(f"key/{number}", b"1")
    for skipped in itertools.count():
        with pytest.MonkeyPatch.context() as patch:
            failed = fail_once(patch, "stat", data, skipped)
            try:
                with trimaran.open_node_blocking(**settings) as store:
                    patch.undo()
                    assert len(store.get_prefix("key/")) == 20, failed
            except StartupError as error:
                assert "Input/output error" in str(error), failed
        if not failed:
            break
    assert skipped > 5
    with trimaran.open_node_blocking(**settings) as store:
        assert len(store.get_prefix("key/")) == 20
