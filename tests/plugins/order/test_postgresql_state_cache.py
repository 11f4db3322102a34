"""Processes with a state cache on a real PostgreSQL server: kill -9, and restored or recreated schemas."""

import json
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.servers import child_environment
from tests.system.cluster.harness import ClusterFailedError, cluster_of, events, wait_for
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file

pytestmark = [pytest.mark.long, pytest.mark.cluster]

TABLES = ("head", "batches", "snapshots", "snapshot_parts")


@contextmanager
def two_members(postgres, schema):
    """Neither runs yet. Only m1 has a cache."""
    order = ("--order", "postgresql", "--order-option", f"dsn={postgres.dsn()}", "--order-option", f"schema={schema}")
    with cluster_of(2, *order, start=False) as cluster:
        member = cluster.members["m1"]
        member.flags = ["--state-cache-dir", str(member.directory / "cache"), "--value-cache-bytes", "100"]
        yield cluster


def content(cluster, name):
    with cluster.connect(name) as client:
        found = client.range(b"\0", b"\0", timeout_s=30)
        return {each.key: each.value for each in found.kvs}, client.hash_kv(found.header.revision)


def write(cluster, name, prefix, count, value=b"value"):
    with cluster.connect(name) as client:
        for number in range(count):
            client.put(b"%s%d" % (prefix, number), value, timeout_s=30)


def test_a_killed_member_continues_from_its_cache(postgres):
    with two_members(postgres, "killed") as cluster:
        cluster.start()
        write(cluster, "m1", b"first", 20)
        assert cluster.terminate("m1") == 0  # so that the cache certainly has an entry
        cluster.start(["m1"])
        write(cluster, "m1", b"unsaved", 20)
        cluster.kill("m1")
        write(cluster, "m2", b"missed", 20)
        postgres.sql("ALTER TABLE killed.snapshot_parts RENAME TO hidden")  # loading the snapshot would fail
        cluster.start(["m1"])
        assert len(content(cluster, "m1")[0]) == 60
        assert content(cluster, "m1") == content(cluster, "m2")


def test_a_member_that_is_killed_while_it_installs_the_snapshot_starts_again(postgres):
    with two_members(postgres, "installing") as cluster:
        cluster.start(["m2"])
        write(cluster, "m2", b"k", 3)
        for _ in range(34):
            write(cluster, "m2", b"history", 1, bytes(1024 * 1024))
        wait_for("a snapshot", lambda: events(cluster, "m2", "snapshot_saved"))
        cache = cluster.members["m1"].directory / "cache"
        cluster.launch("m1")
        wait_for("the installation", lambda: any(each.stat().st_size > 1 << 20 for each in cache.glob("*/*-wal")))
        cluster.kill("m1")
        cluster.start(["m1"])
        assert content(cluster, "m1") == content(cluster, "m2")


def test_a_cache_is_not_trusted_after_the_schema_was_restored_or_recreated(postgres):
    with two_members(postgres, "restored") as cluster:
        cluster.start(["m1"])
        write(cluster, "m1", b"kept", 3)
        for table in TABLES:
            postgres.sql(f"CREATE TABLE public.{table} AS TABLE restored.{table}")
        write(cluster, "m1", b"lost", 10)
        assert cluster.terminate("m1") == 0
        postgres.sql(f"TRUNCATE {', '.join(f'restored.{table}' for table in TABLES)}")
        for table in TABLES:
            postgres.sql(f"INSERT INTO restored.{table} TABLE public.{table}")
        cluster.start(["m2"])
        write(cluster, "m2", b"other", 30)
        cluster.start(["m1"])
        assert "has a different entry" in events(cluster, "m1", "state_cache_discarded")[-1]["reason"]
        assert content(cluster, "m1") == content(cluster, "m2")

        assert cluster.terminate("m1") == cluster.terminate("m2") == 0
        postgres.sql("DROP SCHEMA restored CASCADE")
        with pytest.raises(ClusterFailedError, match="has the cache of one"):
            cluster.start(["m1"])
        shutil.rmtree(cluster.members["m1"].directory / "cache")
        cluster.start(["m1"])
        assert content(cluster, "m1")[0] == {}


def test_reencrypt_rewrites_the_cache_of_every_member(postgres):
    with two_members(postgres, "rotated") as cluster:
        file, old, new = cluster.directory / "keys", new_key(), new_key()
        write_key_file(file, KeyFile(old, (old,)))
        for member in cluster.members.values():
            member.flags = ["--state-cache-dir", str(member.directory / "cache"), "--wrappers", "encrypted"]
            member.flags += ["--plugin-option", f"wrapper.encrypted.key_file={file}"]
        cluster.start()
        write(cluster, "m1", b"k", 3)
        write_key_file(file, KeyFile(new, (old, new)))
        command = [sys.executable, "-m", "trimaran", "encryption", "reencrypt", "-w", "json"]
        command += ["--endpoints", cluster.members["m1"].address]
        result = subprocess.run(command, capture_output=True, text=True, env=child_environment(), check=False)
        assert result.returncode == 0, result.stderr
        assert json.loads(result.stdout)["unneeded"] == [old.id]
