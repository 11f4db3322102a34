"""Who may read a key file, and how one is written."""

import os
from unittest.mock import Mock

import pytest

from trimaran_settings.keywords import resolve
from trimaran_support.key_files import exposure, write_private


@pytest.mark.parametrize("mode", [0o400, 0o600, 0o440, 0o660, 0o644, 0o602])
@pytest.mark.parametrize("is_own_group", [True, False])
def test_only_the_owner_and_the_processes_group_may_have_access(tmp_path, monkeypatch, mode, is_own_group):
    write_private(key := tmp_path / "key", b"secret")
    key.chmod(mode)
    monkeypatch.setattr(os, "getegid", lambda: key.stat().st_gid + 1)
    monkeypatch.setattr(os, "getgroups", lambda: [key.stat().st_gid] * is_own_group)
    is_allowed = mode in (0o400, 0o600) or (is_own_group and mode in (0o440, 0o660))
    assert (exposure(key) is None) == is_allowed
    assert resolve({"cert_file": key, "key_file": key}).doubtful == (() if is_allowed else (exposure(key),))


@pytest.mark.parametrize("has_links", [True, False])
def test_new_key_replaces_no_file(tmp_path, monkeypatch, has_links):
    def refuse(*_):
        raise PermissionError

    if not has_links:
        monkeypatch.setattr(os, "link", refuse)
    write_private(tmp_path / "key.new", b"next", is_new=True)
    write_private(tmp_path / "key", b"first", is_new=True)
    with pytest.raises(FileExistsError):
        write_private(tmp_path / "key", b"second", is_new=True)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"key": b"first", "key.new": b"next"}


@pytest.mark.parametrize(("uid_offset", "gid_offset"), [(1, 0), (0, 1)], ids=["owner", "group"])
def test_key_is_not_replaced_if_its_service_would_lose_access(tmp_path, monkeypatch, uid_offset, gid_offset):
    write_private(key := tmp_path / "key", b"old")
    own = key.stat()
    status = Mock(st_mode=0o640, st_uid=own.st_uid + uid_offset, st_gid=own.st_gid + gid_offset)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(os, "fchown", Mock(side_effect=PermissionError))
    with pytest.raises(PermissionError):
        write_private(key, b"new", like=Mock(stat=lambda: status))
    assert (key.read_bytes(), os.listdir(tmp_path)) == (b"old", ["key"])
