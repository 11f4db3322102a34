"""Key rotation: what members report, `encryption status` and `reencrypt`, and operators' mistakes."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from functools import partial

import pytest

import trimaran
from tests.plugins.storage.encrypted.keys import SECRET, activate_new_key, add_key, cli, encrypted, files_in
from tests.servers import REPOSITORY, child_environment, free_port
from tests.system.cluster.harness import wait_for
from trimaran.hooks.storage import StorageForeignError
from trimaran_cipher.key_file import KeyFileError, read_key_file, retired_path
from trimaran_encrypted import Keyring
from trimaran_encrypted.shared_use import SharedKeyUse
from trimaran_testing.recording import KeptLog

CLIENTS = {"listen_client_urls": "http://127.0.0.1:0"}


def active_id(key_file):
    return read_key_file(key_file).active.id


def ask(command, node, exit_code=0):
    """The members by name, and the keys that none needs."""
    result = cli("encryption", command, "--endpoints", node.client_urls[0], "-w", "json", exit_code=exit_code)
    output = json.loads(result.stdout)
    return {member["name"]: member for member in output["members"]}, output["unneeded"]


def logged(log, event):
    return wait_for(event, lambda: [values for name, values in log.lines if name == event])


class Members:
    """`server` has a client URL; the others are embedded without one."""

    def __init__(self, folder, stack):
        self._folder, self._stack = folder, stack
        self.urls, self.logs = {}, {}

    def open(self, name, state="", **settings):
        url = self.urls.setdefault(name, f"http://127.0.0.1:{free_port()}")
        node = trimaran.open_node_blocking(
            name=name,
            data_dir=self._folder / name,
            listen_peer_urls=url,
            initial_cluster=",".join(f"{each}={url}" for each, url in self.urls.items()),
            initial_cluster_state=state or ("new" if name == "server" else "existing"),
            log=self.logs.setdefault(name, KeptLog()),
            **(CLIENTS if name == "server" else {}),
            **settings,
        )
        return self._stack.enter_context(node)

    def add_learner(self, through, name, **settings):
        self.urls[name] = f"http://127.0.0.1:{free_port()}"
        through.cluster.add([self.urls[name]], learner=True)
        return self.open(name, learner_mode="standby", **settings)


@pytest.fixture
def members(tmp_path):
    with ExitStack() as stack:
        yield Members(tmp_path, stack)


@pytest.mark.parametrize("command", [("encryption", "reencrypt"), ("defrag", "--cluster")], ids=" ".join)
def test_rotation_reaches_an_embedded_standby_learner(members, key_file, command):
    old, server = active_id(key_file), members.open("server", **encrypted(key_file))
    server.put("k", SECRET)
    learner = members.add_learner(server, "learner", **encrypted(key_file))
    activate_new_key(key_file)
    new = active_id(key_file)
    found, unneeded = ask("status", server)
    assert [set(each["needs"]) for each in found.values()] == [{old, new}] * 2
    assert not unneeded

    learner.close()
    assert "learner" in cli(*command, "--endpoints", server.client_urls[0], exit_code=1).stderr
    found, unneeded = ask("status", server, exit_code=1)
    assert (found["server"]["needs"], found["learner"]["problem"], unneeded) == ([new], "unreachable", [])

    learner = members.open("learner", learner_mode="standby", **encrypted(key_file))
    assert old in ask("status", server)[0]["learner"]["needs"]
    cli(*command, "--endpoints", server.client_urls[0])
    assert f"No member needs key {old}." in cli("encryption", "status", "--endpoints", server.client_urls[0]).stdout
    cli("encryption", "remove-key", key_file, old)
    learner.close()
    learner = members.open("learner", learner_mode="standby", **encrypted(key_file))
    assert learner.get("k", serializable=True).value == SECRET


def test_member_warns_of_a_key_that_was_removed_too_early_and_can_be_saved(members, key_file):
    old, server = active_id(key_file), members.open("server", **encrypted(key_file))
    server.put("k", SECRET)
    activate_new_key(key_file)
    ask("status", server)
    cli("encryption", "remove-key", key_file, old)
    assert logged(members.logs["server"], "encryption_key_missing")[0]["keys"] == [old]
    assert ask("status", server, exit_code=1)[0]["server"]["problem"] == f"cannot restart: its key file lacks {old}"
    ask("reencrypt", server)
    server.close()
    assert members.open("server", **encrypted(key_file)).get("k").value == SECRET


def test_full_disk_fails_the_reencryption_and_keeps_the_old_key_needed(members, key_file, monkeypatch):
    old, server = active_id(key_file), members.open("server", **encrypted(key_file))
    server.put("k", SECRET)
    activate_new_key(key_file)
    with monkeypatch.context() as full:
        full.setattr(os, "statvfs", lambda _path: os.statvfs_result((4096, 4096, 1000, 0, 0, 0, 0, 0, 0, 255)))
        found, unneeded = ask("reencrypt", server, exit_code=1)
    assert "not enough disk space" in found["server"]["problem"]
    assert (old in found["server"]["needs"], unneeded) == (True, [])
    assert ask("reencrypt", server)[1] == [old]


def test_removed_key_can_be_restored(members, key_file):
    old, server = active_id(key_file), members.open("server", **encrypted(key_file))
    server.put("k", SECRET)
    server.close()
    activate_new_key(key_file)
    assert str(retired_path(key_file, old)) in cli("encryption", "remove-key", key_file, old).stderr
    assert retired_path(key_file, old).stat().st_mode & 0o777 == 0o600
    with pytest.raises(StorageForeignError, match=f"restore-key {key_file} {old}"):
        members.open("server", **encrypted(key_file))
    for _ in range(2):
        cli("encryption", "restore-key", key_file, old)
    assert members.open("server", **encrypted(key_file)).get("k").value == SECRET


def test_deleted_key_file_is_recreated_from_another(key_file, tmp_path):
    key_file.chmod(0o640)
    cli("encryption", "restore-key", tmp_path / "lost.key", active_id(key_file), "--from", key_file)
    assert active_id(tmp_path / "lost.key") == active_id(key_file)
    assert (tmp_path / "lost.key").stat().st_mode & 0o777 == 0o640


def test_key_stays_in_its_file_if_the_copy_cannot_be_written(key_file):
    old = active_id(key_file)
    activate_new_key(key_file)
    retired_path(key_file, old).mkdir()
    cli("encryption", "remove-key", key_file, old, exit_code=1)
    assert old in cli("encryption", "list-keys", key_file).stdout


def test_another_clusters_key_file_is_never_used(members, key_file, tmp_path):
    own, server = key_file.read_bytes(), members.open("server", **encrypted(key_file))
    add_key(tmp_path / "other.key")
    key_file.write_bytes((tmp_path / "other.key").read_bytes())
    server.put("k", SECRET)
    assert "lacks the active key" in logged(members.logs["server"], "key_file_invalid")[0]["error"]
    found, unneeded = ask("reencrypt", server, exit_code=1)
    assert "lacks the active key" in found["server"]["problem"]
    assert not unneeded
    server.close()
    key_file.write_bytes(own)
    assert members.open("server", **encrypted(key_file)).get("k").value == SECRET


def test_key_that_is_not_activated_yet_is_not_offered_for_removal(members, key_file):
    endpoint, new = members.open("server", **encrypted(key_file)).client_urls[0], add_key(key_file)
    output = cli("encryption", "reencrypt", "--endpoints", endpoint).stdout
    assert output.splitlines()[-1] == f"Key {new} is not activated yet on server."
    assert "No member needs" not in output


def test_backup_script_encrypts_with_a_key_file(members, key_file, tmp_path):
    server, backups, spaced = members.open("server", **encrypted(key_file)), tmp_path / "backups", tmp_path / "a b.key"
    server.put("k", SECRET)
    backups.mkdir()
    add_key(spaced)
    variables = {"BACKUP_DIR": backups, "BACKUP_KEY_FILE": spaced, "ETCDCTL_ENDPOINTS": server.client_urls[0]}
    script = f'trimaran() {{ "{sys.executable}" -m trimaran "$@"; }}; . "$0"'
    command = ["sh", "-c", script, REPOSITORY / "deploy/trimaran-backup"]
    subprocess.run(command, env=child_environment() | variables, check=True)
    [backup] = backups.iterdir()
    assert SECRET not in backup.read_bytes()
    cli("snapshot", "status", backup, "--encryption-key-file", spaced)


@pytest.mark.parametrize("restarted", [False, True])
def test_outdated_copy_of_the_key_file_is_ignored(key_file, restarted):
    keys, outdated = Keyring(key_file), key_file.read_bytes()
    activate_new_key(key_file)
    if restarted:
        keys = Keyring(key_file)
    new = keys.active().id
    key_file.write_bytes(outdated)
    assert keys.active().id == new
    with pytest.raises(KeyFileError, match=f"lacks the active key {new}"):
        keys.reload()


def test_member_that_missed_a_whole_rotation_follows_once_it_sees_the_new_key_in_use(key_file):
    keys, old = Keyring(key_file), active_id(key_file)
    activate_new_key(key_file)
    cli("encryption", "remove-key", key_file, old)
    new = read_key_file(key_file).active
    assert keys.unseal(b"", new.header + bytes(50)) is None
    assert keys.active().id == old
    assert keys.unseal(b"", new.seal(b"", b"batch")) == b"batch"
    assert keys.active().id == new.id


@pytest.mark.parametrize("encrypted_one", ["server", "learner"])
def test_both_sides_warn_of_an_unencrypted_member(members, key_file, encrypted_one):
    settings = {"server": {}, "learner": {"allow_plaintext_join": True}, encrypted_one: encrypted(key_file)}
    server = members.open("server", **settings["server"])
    members.add_learner(server, "learner", **settings["learner"])
    [plain] = [each for each in ask("status", server, exit_code=1)[0].values() if each["problem"] == "not encrypted"]
    assert plain["name"] != encrypted_one
    for log in members.logs.values():
        assert [each["unencrypted"] for each in logged(log, "member_not_encrypted")] == [plain["id"]]


@pytest.mark.parametrize("state", ["existing", "auto"])
def test_unencrypted_member_joins_an_encrypted_cluster_only_if_asked(members, key_file, tmp_path, state):
    server = members.open("server", state="auto", **encrypted(key_file))
    server.put("k", SECRET)
    join = partial(members.add_learner, server) if state == "existing" else members.open
    with pytest.raises(trimaran.ConfigError, match=r"cluster is encrypted.*--allow-plaintext-join"):
        join("plain", state=state)
    with pytest.raises(trimaran.ConfigError, match="cluster is encrypted"):  # a supervisor restarts it
        members.open("plain", state=state)
    assert not any(SECRET in content for content in files_in(tmp_path / "plain").values())
    assert members.open("plain", state=state, allow_plaintext_join=True).get("k", serializable=True).value == SECRET


def test_refused_member_joins_with_the_wrapper(members, key_file, tmp_path):
    server = members.open("server", **encrypted(key_file))
    members.urls["new"] = f"http://127.0.0.1:{free_port()}"
    server.cluster.add([members.urls["new"]])  # the cluster has no quorum until it runs
    with pytest.raises(trimaran.ConfigError, match="new data directory"):
        members.open("new")
    shutil.rmtree(tmp_path / "new")
    members.open("new", **encrypted(key_file)).put("k", SECRET)


def test_unencrypted_member_joins_while_a_voter_is_unencrypted(members, key_file):
    server = members.open("server", max_learners=2)
    members.add_learner(server, "encrypted", max_learners=2, **encrypted(key_file))
    members.add_learner(server, "plain", max_learners=2)


def test_status_of_a_plain_cluster_is_an_error(members):
    endpoint = members.open("server").client_urls[0]
    assert "no member of this cluster" in cli("encryption", "status", "--endpoints", endpoint, exit_code=1).stderr


def test_only_administrators_see_the_keys(members, key_file):
    server = members.open("server", **encrypted(key_file))
    for name in ("root", "app"):
        server.auth.user_add(name, "password")
    server.auth.user_grant_role("root", "root")
    server.auth.enable()
    words = ("encryption", "reencrypt", "--endpoints", server.client_urls[0], "--user")
    assert "permission denied" in cli(*words, "app:password", exit_code=1).stderr
    cli(*words, "root:password")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_key_file_is_read_as_editors_save_it(key_file, encoding):
    expected = active_id(key_file)
    key_file.write_text("# clé\n" + key_file.read_text(), encoding=encoding, newline="\r\n")
    assert active_id(key_file) == expected


@pytest.mark.parametrize(("comment", "encoding"), [("", "utf-16"), ("", "utf-16-le"), ("# clé\n", "cp1252")])
def test_key_file_in_another_encoding_is_refused(key_file, comment, encoding):
    key_file.write_text(comment + key_file.read_text(), encoding=encoding)
    with pytest.raises(KeyFileError, match=f"{key_file}, line 1 .*is not UTF-8: save the file as UTF-8"):
        read_key_file(key_file)


def test_shared_log_needs_the_keys_of_its_snapshot_and_of_later_batches():
    use = SharedKeyUse()
    use.loaded(10, "a")
    use.read(12, "b")
    use.appending("c")
    assert use.needed() == {"a", "b", "c"}
    use.saved(12, "d")
    assert use.needed() == {"c", "d"}, "the append may still take effect"
    use.appended(13)
    use.saved(11, "a")
    assert use.needed() == {"c", "d"}
    use.saved(13, "d")
    assert use.needed() == {"d"}
    use.loaded(5, "a")
    use.saved_by_peer(13, "d")
    assert use.needed() == {"a"}, "the database was restored from a backup, which the other member has not noticed"
    use.viewed(6)
    use.saved_by_peer(6, "e")
    assert use.needed() == {"e"}
