"""Members run as different users, each with the restrictions of deploy/trimaran.service."""

import json
import os
import subprocess
import sys

import pytest

from tests.plugins.tasks.backup.live import archived
from tests.servers import require_tool
from tests.system.cluster.harness import cluster_of, events, wait_for
from tests.system.cluster.history import eventually
from tests.system.drills import confine
from tests.system.soak.damage import state_files, wait_until_sound

pytestmark = [pytest.mark.long, pytest.mark.cluster]
GROUP = 61000


@pytest.fixture(autouse=True)
def _confinable():
    if os.geteuid() or subprocess.run([require_tool("unshare"), "-m", "true"], check=False).returncode:
        pytest.skip("needs root and mount namespaces")
    require_tool("systemd-analyze")


def confined(user, state, backup):
    temporary = backup.with_name(f"tmp{user}")
    for each in (state, temporary):
        each.mkdir(0o700, exist_ok=True)
        os.chown(each, user, user)
    places = {"/var/lib/trimaran": state, "/mnt/trimaran-backup": backup, "/tmp": temporary}
    return [sys.executable, "-P", confine.__file__, str(user), str(GROUP), json.dumps(places, default=str)]


def backup_directory(folder, group, mode):
    (path := folder / "backup").mkdir()
    os.chown(path, 0, group)
    path.chmod(mode)
    return path


def start(cluster, backup):
    for user, member in enumerate(cluster.members.values(), GROUP + 1):
        member.prefix = confined(user, member.directory, backup)
        member.flags = ("--backup-url", str(backup), "--backup-interval", "1s")
    cluster.start()


def test_restrictions_apply(tmp_path):
    prefix = confined(GROUP + 1, tmp_path / "state", backup_directory(tmp_path, 0, 0o777))
    tmp_path.chmod(0o777)
    script = 'cd "$0"; ulimit -c 0; for each in "touch state/a" "touch a" "chmod g+s state" "nice true"; do $each; echo $?; done'
    assert subprocess.check_output([*prefix, "sh", "-c", script, tmp_path], text=True).split() == ["0", "1", "1", "159"]


def test_members_serve_share_a_backup_and_repair_themselves(tmp_path):
    backup = backup_directory(tmp_path, GROUP, 0o2770)
    with cluster_of(3, start=False) as cluster:
        start(cluster, backup)
        eventually("a write", lambda: cluster.client("m1").put(b"k", b"paid-in-full"))
        archived(backup)
        first = cluster.wait_leader()
        cluster.terminate(first)
        archived(backup)
        for path in state_files(cluster.members[first].data_dir):
            path.write_bytes(path.read_bytes().replace(b"paid-in-full", b"paid-in-fulm"))
        cluster.launch(first)
        wait_until_sound(cluster, first)
        wait_for("the repair", lambda: events(cluster, first, "repair_finished"))
        assert eventually("a read", lambda: cluster.client(first).range(b"k")).kvs[0].value == b"paid-in-full"
    [history] = backup.glob("0*")
    files = [each.stat() for each in history.glob("[!.]*")]
    assert {(each.st_gid, each.st_mode & 0o777) for each in files} == {(GROUP, 0o660)}
    assert len({each.st_uid for each in files}) > 1


@pytest.mark.parametrize(
    ("group", "mode", "expected"), [(GROUP, 0o770, (GROUP, 0o770)), (0, 0o777, (GROUP + 1, 0o700))]
)
def test_backup_works_in_a_directory_without_the_setgid_bit(tmp_path, group, mode, expected):
    backup = backup_directory(tmp_path, group, mode)
    with cluster_of(1, start=False) as cluster:
        start(cluster, backup)
        archived(backup)
    assert [(each.stat().st_gid, each.stat().st_mode & 0o777) for each in backup.glob("0*")] == [expected]
