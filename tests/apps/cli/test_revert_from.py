"""`trimaran revert --from`: keys of one cluster's encrypted backup go into another cluster."""

from types import SimpleNamespace

import pytest

from tests.apps.cli.ctl import trimaran
from tests.plugins.tasks.backup.live import archived, archiving, cli
from tests.servers import ETCD, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran import Put, connect_blocking
from trimaran_support.times import format_time

LEASE = 77
LARGE = {b"/app/large/%d" % n: bytes([n]) * 1_000_000 for n in range(6)}


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    folder = tmp_path_factory.mktemp("backup")
    url, key_file = folder / "archive", folder / "backup.key"
    cli("encryption", "add-key", key_file)
    with archiving(folder / "data", url, backup_key_file=str(key_file)) as node:
        archived(url)
        for key, value in LARGE.items():
            node.put(key, value)
        node.lease_grant(600, lease_id=LEASE)
        good = node.txn(success=[Put("/app/a", b"good"), Put("/app/held", b"", LEASE), Put("/other", b"old")]).revision
        second = archived(url).tip.second
        node.delete_prefix("/app/")
        node.compact(node.put("/app/a", b"latest").revision)
        archived(url)
    flags = ("--from", str(url), "--encryption-key-file", str(key_file))
    return SimpleNamespace(flags=flags, good=str(good), before_mistake=format_time(second))


@pytest.fixture(params=[ETCD, "trimaran"])
def server(request, tmp_path):
    with running((etcd if request.param == "etcd" else trimaran_server)(tmp_path)) as started:
        yield started


def test_a_prefix_is_recovered_by_time_by_revision_and_from_the_latest_point(backup, server):
    def reverted(*words):
        done = trimaran(server, "revert", *words, *backup.flags, "--yes")
        assert done.code == 0, done.err
        return done.out, {kv.key: kv.value for kv in client.get_prefix("")}

    with connect_blocking(server.url) as client:
        client.lease_grant(600, lease_id=LEASE)  # another cluster's lease with the same ID
        mine = {b"/app/a": b"mine", b"/app/new": b"mine", b"/other": b"mine"}
        client.txn(success=list(map(Put, mine, mine.values())))
        said, keys = reverted("/app/", "--prefix", "--deleted-only", "--to", backup.before_mistake)
        assert said.startswith(f"Revert to revision {backup.good} of the backup (made at ")
        assert "1 key had a lease, and will be skipped." in said
        assert said.endswith(", without --from and --deleted-only.\n")
        assert keys == mine | LARGE
        _, keys = reverted("/app/", "--prefix", "--to-rev", backup.good, "--without-lease")
        assert keys == LARGE | {b"/app/a": b"good", b"/app/held": b"", b"/other": b"mine"}
        assert client.get("/app/held").lease == 0
        assert reverted("/app/a")[1] == keys | {b"/app/a": b"latest"}


@pytest.mark.parametrize("server", ["trimaran"], indirect=True)
def test_a_backup_that_cannot_give_the_point_changes_nothing(backup, server, tmp_path):
    trimaran(server, "put", "/app/a", "mine")
    for flags, message in {
        backup.flags[:2]: "encrypted",
        (*backup.flags[:3], str(tmp_path / "missing.key")): "missing.key",
        (*backup.flags, "--to-rev", "999"): "revision 999",
        (*backup.flags, "--to", "1w"): backup.flags[1],
        ("--from", str(tmp_path / "nowhere")): "nowhere",
    }.items():
        done = trimaran(server, "revert", "/app/", "--prefix", "--yes", *flags)
        assert (done.code, message in done.err) == (1, True), done.err
    assert trimaran(server, "get", "", "--prefix").out == "/app/a\nmine\n"


def test_a_full_store_may_be_compacted_because_the_keys_are_in_the_backup(backup, tmp_path):
    with running(trimaran_server(tmp_path, "--quota-backend-bytes", "2000000")) as member:
        done = trimaran(member, "revert", "/app/", "--prefix", "--yes", "--to-rev", backup.good, *backup.flags)
    assert (done.code, "database space exceeded" in done.err) == (1, True)
    assert "do not compact beyond" not in done.err
    assert f"to finish, run the command again with --to-rev {backup.good}" in done.err


def test_finishing_keeps_newer_writes(backup, server):
    words = ("revert", "/app/a", "--yes", *backup.flags)
    flags = f"--to-rev {backup.good} --seen-rev 1"
    assert flags in trimaran(server, *words, "--to", backup.before_mistake).err
    trimaran(server, "put", "/app/a", "theirs")
    assert "Skipped /app/a: it changed" in trimaran(server, *words, *flags.split()).out
    assert trimaran(server, "get", "/app/a").out == "/app/a\ntheirs\n"
