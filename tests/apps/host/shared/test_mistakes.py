"""Conflicts, unusable locations, and places where a shared store must still work."""

import errno
import os
import subprocess
from unittest.mock import Mock

import pytest

import trimaran
from tests.apps.host.shared.hosts import has_host, holding, hosts, replace_host, until
from tests.lib.client.embedded.programs import DEADLINE_S, run
from trimaran import ConfigError, StorageError, StoreConflictError, open_store_blocking


def test_other_access_control_conflicts_until_all_have_closed(tmp_path, caplog):
    (policy := tmp_path / "policy.toml").write_text("[roles.all]\nembedded = true\nadmin = true")
    data, guarded = tmp_path / "data", {"authorization": "policy", "policy_file": policy}
    with open_store_blocking(data, max_txn_ops=5, discovery_password="hunter2"):
        open_store_blocking(data, max_txn_ops="5", discovery_password="hunter2", storage="sqlite").close()
        assert "pending" not in caplog.text
        open_store_blocking(data).close()
        with pytest.raises(StoreConflictError, match="authorization is the default there and 'policy' here"):
            open_store_blocking(data, **guarded)
        assert "hunter2" not in caplog.text + (data / "trimaran.run/terms").read_text()
    open_store_blocking(data, **guarded).close()


def test_next_host_has_the_settings_from_when_the_store_was_opened(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (file := tmp_path / "member.toml").write_text('data-dir = "data"\nmax-txn-ops = 1')
    with open_store_blocking("member.toml") as store:
        file.write_text("invalid")
        monkeypatch.chdir(tmp_path / "data")
        replace_host(tmp_path / "data")
        with pytest.raises(trimaran.errors.TooManyOps):
            store.txn(success=[trimaran.Put("a"), trimaran.Put("b")])


def test_next_host_finds_relative_paths_after_the_working_directory_is_deleted(tmp_path, monkeypatch):
    policy = "[roles.all]\nembedded = true\nadmin = true\n"
    (tmp_path / "policy.toml").write_text(policy + 'allow = [{prefix = "", access = "readwrite"}]')
    (release := tmp_path / "release").mkdir()
    monkeypatch.chdir(release)
    folder = f"..{tmp_path}"  # inside tmp_path, even if it is resolved from the root directory
    (meant := (release / folder).resolve()).mkdir(parents=True)
    outputs = {"log_outputs": f"stderr,{folder}/log", "listen_client_urls": f"unix://{folder}/socket"}
    options = {"authorizer.policy": {"file": "../policy.toml"}}
    with open_store_blocking("../data", authorization="policy", plugin_options=options, **outputs) as store:
        monkeypatch.chdir(tmp_path)
        release.rmdir()
        replace_host(tmp_path / "data")
        store.put("k", b"v")
        assert not (tmp_path / "socket").exists()
        assert (meant / "socket").is_socket()
    assert (meant / "log").exists()
    assert set(os.listdir(tmp_path)).isdisjoint(os.listdir(meant))


@pytest.mark.parametrize(
    "settings",
    [
        {"auth_token": "jwt,priv-key=../secret,sign-method=HS256"},
        {"auth_token": "jwt", "plugin_options": {"auth.jwt": {"priv_key": "../secret", "sign_method": "HS256"}}},
        {"auth_token": "jwt,sign-method=HS256", "plugin_option": ["auth.jwt.priv_key=../secret"]},
    ],
)
def test_next_host_finds_a_file_that_is_named_inside_a_setting(tmp_path, monkeypatch, settings):
    (tmp_path := tmp_path / "a, b#?").mkdir()
    settings = {**settings, "listen_client_urls": "unix://../client", "initial_cluster": "default=unix://../peer"}
    (tmp_path / "secret").write_text("s" * 64)
    (release := tmp_path / "release").mkdir()
    monkeypatch.chdir(release)
    with open_store_blocking("../data", **settings) as store, open_store_blocking("../data", **settings):
        monkeypatch.chdir(tmp_path)
        release.rmdir()
        replace_host(tmp_path / "data")
        store.put("k", b"v")
        assert (tmp_path / "client").is_socket()
        assert (tmp_path / "peer").is_socket()


def test_each_socket_in_a_comma_separated_option_is_a_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    options = {"frontend.etcd": {"listen_metrics_urls": "unix://./m,unix://./n"}}
    with open_store_blocking("data", listen_client_urls="unix://./c", plugin_options=options):
        assert {path.name for path in tmp_path.iterdir() if path.is_socket()} == {"c", "m", "n"}


def test_mistyped_backup_url_does_not_become_a_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(trimaran.StartupError, match="mistyped URL"):
        open_store_blocking("data", backup_url="s3:/bucket")


@pytest.mark.parametrize(
    ("location", "settings", "error", "text"),
    [
        (None, {}, TypeError, "location is missing"),
        ("", {}, ConfigError, "it is empty"),
        ("localhost:2379", {}, ConfigError, "begin a URL with http"),
        ("postgresql://host/db", {}, ConfigError, "not a location"),
        ("redis://host/0", {}, ConfigError, "not supported"),
        (None, {"data_dir": "http://host"}, ConfigError, "not supported"),
        ("missing.toml", {}, ConfigError, "missing.toml"),
        ("data", {"data_dir": "other"}, TypeError, "not both"),
        ("data", {"storag": "lmdb"}, TypeError, "Did you mean storage"),
        ("data", {"admission": [lambda _: None]}, ConfigError, "module of its own"),
        ("unix://node.sock", {"wrappers": "encrypted"}, ConfigError, "cannot apply to a remote cluster"),
    ],
)
def test_wrong_arguments_create_nothing(tmp_path, monkeypatch, location, settings, error, text):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(error, match=text):
        open_store_blocking(location, **settings)
    assert not os.listdir()


@pytest.mark.parametrize(("storage", "error"), [("memory", ConfigError), ("missing", trimaran.PluginError)])
def test_error_of_the_host_is_raised_in_the_program(tmp_path, storage, error):
    with pytest.raises(error, match=storage):
        open_store_blocking(tmp_path, storage=storage)
    until(lambda: not has_host(tmp_path))


def test_plugin_objects_are_compared_by_their_state_in_any_process(tmp_path, monkeypatch):
    (tmp_path / "rules.py").write_text(
        "def deny(keys, request):\n    return 'denied' if keys & {put.key for put in request.puts} else None"
    )
    opening = """
        import functools, rules, trimaran
        def open_store(keys):
            return trimaran.open_store_blocking("data", admission=[functools.partial(rules.deny, set(keys.split()))])
    """
    program = """
        import io, logging
        logging.basicConfig(stream=(log := io.StringIO()))
        for keys in (b"e d c b a", b"a"):
            try:
                with open_store(keys) as store:
                    store.put("a", b"")
            except Exception as error:
                print("denied" in str(error), "admission is" in log.getvalue())
    """
    with holding(opening + "    store = open_store(b'a b c d e')", tmp_path):
        assert run(opening + program, tmp_path) == ["True False", "True True"]


@pytest.mark.parametrize("start", ["import app", "exec(pathlib.Path('app.py').read_text())"])
def test_plugin_beside_the_opening_line_is_explained(tmp_path, start):
    (tmp_path / "app.py").write_text(
        "import trimaran\ndef check(request): pass\ntrimaran.open_store_blocking('data', admission=[check])"
    )
    program = f"""
        import pathlib, trimaran
        try:
            {start}
        except trimaran.ConfigError as error:
            print("a module of its own" in str(error))
    """
    assert run(program, tmp_path) == ["True"]


def test_members_folder_or_relative_data_dir_creates_no_second_store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "m1").mkdir()
    (tmp_path / "m1/member.toml").write_text('data-dir = "data"')
    for location, text in {"m1": "open m1/member.toml", "m1/member.toml": "make it absolute"}.items():
        with pytest.raises(ConfigError, match=text):
            open_store_blocking(location)
    assert len(list(tmp_path.rglob("*"))) == 2


def test_host_that_hangs_in_an_import_ends_with_its_client(tmp_path):
    (tmp_path / "slow.py").write_text(
        "import signal, sys\nif 'trimaran_host' in sys.modules:\n    signal.pause()\ndef check(request): pass"
    )
    program = """
        import logging, slow, trimaran
        logging.disable()
        try:
            trimaran.open_store_blocking("data", admission=[slow.check], open_timeout_s=2)
        except TimeoutError:
            print("timed out")
    """
    assert run(program, tmp_path) == ["timed out"]
    until(lambda: not has_host(tmp_path / "data"))


def test_directory_of_an_unshared_node_is_reported(tmp_path):
    with holding("node = trimaran.open_node_blocking(data_dir='.')", tmp_path):
        with pytest.raises(trimaran.StorageLockedError, match="does not share it"):
            open_store_blocking(tmp_path, open_timeout_s=0.1)
        assert not has_host(tmp_path)


@pytest.mark.parametrize("effect", [None, OSError(errno.ENOLCK, "No locks available")])
def test_file_system_without_locks_is_refused(tmp_path, monkeypatch, effect):
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=effect))
    with pytest.raises(StorageError, match="no reliable locks"):
        open_store_blocking(tmp_path)


def test_mount_with_local_locks_is_refused(tmp_path, monkeypatch):
    device, mounts = tmp_path.stat().st_dev, tmp_path / "mountinfo"
    mounts.write_text(f"36 35 {os.major(device)}:{os.minor(device)} / /mnt rw shared:1 - nfs server:/ rw,nolock\n")
    monkeypatch.setattr("trimaran_client.process.file_locks._MOUNTS", mounts)
    with pytest.raises(StorageError, match="mounted with nolock"):
        open_store_blocking(tmp_path / "data")


@pytest.mark.parametrize("has_proc", [True, False])
def test_long_path_and_a_symlink_lead_to_one_store(tmp_path, monkeypatch, has_proc):
    if not has_proc:
        monkeypatch.delattr(os, "O_PATH", raising=False)
    directory = tmp_path / ("long " * 40) / "a,b #?%20 ü"
    (tmp_path / "link").symlink_to(directory)
    with open_store_blocking(directory) as store, open_store_blocking(tmp_path / "link") as other:
        store.put("k", b"v")
        replace_host(directory)
        assert other.get("k").value == b"v"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_user_who_can_only_read_the_directory_cannot_connect(tmp_path):
    program = """
        import os, socket
        os.setuid(65534)
        with socket.socket(socket.AF_UNIX) as other:
            print("format" in os.listdir(), os.strerror(other.connect_ex("trimaran.run/socket")))
    """
    with open_store_blocking(tmp_path):
        tmp_path.chmod(0o755)
        assert run(program, tmp_path) == ["True Permission denied"]


@pytest.mark.long
def test_container_with_a_read_only_root_hands_over_when_it_is_killed(tmp_path):
    """It has its own process IDs and network, and sees the volume at another path."""
    volume = tmp_path / "volume"
    for folder in (volume, tmp_path / "mounted"):
        folder.mkdir()
    mounts = 'mount --bind volume mounted && mount -o remount,bind,ro / && exec "$@"'
    container = ["env", "unshare", "-rmnp", "--kill-child", "--mount-proc", "sh", "-c", mounts, "sh"]
    if subprocess.run([*container, "true"], cwd=tmp_path, capture_output=True, check=False).returncode:
        pytest.skip("this system does not allow namespaces")
    program = "store = trimaran.open_store_blocking('mounted'); store.lock('jobs', ttl_s=3600).__enter__()"
    with holding(program, tmp_path, container) as first, open_store_blocking(volume) as store:
        store.put("k", b"v")
        first.kill()
        until(lambda: len(hosts(volume)) == 2)
        with store.lock("jobs", timeout_s=DEADLINE_S):
            assert store.get("k").value == b"v"
