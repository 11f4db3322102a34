"""A shared store in PostgreSQL behaves like one in a directory."""

import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count

import pytest
import trio

from tests.apps.host.shared.hosts import has_host, holding, hosts, until
from tests.plugins.order.server import one_postgres
from tests.servers import require_tool
from trimaran import ConfigError, errors, open_store, open_store_blocking
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file

pytestmark = pytest.mark.long

_NUMBERS = count()


@pytest.fixture(scope="module")
def postgres():
    with one_postgres() as server:
        yield server


class Machine:
    """Opens the store in a new database, as a role of its own."""

    def __init__(self, postgres, folder):
        self.name, self.data = f"app{next(_NUMBERS)}", folder / "member"
        self._postgres = postgres
        postgres.sql(f"CREATE ROLE {self.name} LOGIN")
        postgres.sql(f"CREATE DATABASE {self.name} OWNER {self.name}")
        dsn = postgres.dsn(user=self.name, dbname=self.name)
        self.settings = {"order": "postgresql", "order_option": [f"dsn={dsn}"]}

    def open(self, **more):
        return open_store_blocking(self.data, **self.settings, **more)

    def sql(self, statement):
        return self._postgres.sql(statement, dbname=self.name)

    def limit_connections(self, limit):
        self.sql(f"ALTER DATABASE {self.name} CONNECTION LIMIT {limit}")
        if limit == 0:
            self.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{self.name}'")

    @property
    def cached(self):
        return b"".join(path.read_bytes() for path in self.data.glob("trimaran.run/cache/*/*") if path.is_file())

    def read(self, name):
        with suppress(FileNotFoundError):
            return (self.data / "trimaran.run" / name).read_text()
        return ""


@pytest.fixture
def machine(postgres, tmp_path):
    return Machine(postgres, tmp_path)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_host_keeps_its_state_on_disk(machine, tmp_path, is_encrypted):
    key = new_key()
    write_key_file(tmp_path / "key", KeyFile(key, (key,)))
    options = {"wrapper.encrypted": {"key_file": str(tmp_path / "key")}}
    settings = {"wrappers": "encrypted", "plugin_options": options} if is_encrypted else {}
    with machine.open(**settings) as store:
        first = store.put("k", b"confidential").revision
        store.put("k", b"new")
    assert machine.cached
    assert (b"confidential" in machine.cached) is not is_encrypted
    with machine.open(**settings) as store:
        assert store.get("k", revision=first).value == b"confidential"
    assert "started_from_cache" in machine.read("host.log")


def test_storage_in_memory_means_no_cache(machine):
    machine.open().close()
    assert machine.cached
    with machine.open(storage="memory") as store:
        store.put("k", b"v")
    assert not machine.cached


def test_dropped_schema_is_refused_until_the_cache_is_deleted(machine):
    with machine.open() as store:
        store.put("k", b"last copy")
    machine.sql("DROP SCHEMA trimaran CASCADE")
    [cache] = machine.data.glob("trimaran.run/cache/*")
    (cache / "failed").touch()  # each of these hosts would run without it
    for settings in ({}, {"storage": "memory"}):
        with pytest.raises(ConfigError, match="has the cache of one"):
            machine.open(**settings)
        assert b"last copy" in machine.cached
    shutil.rmtree(cache.parent)
    with machine.open() as store:
        assert store.get("k") is None


def put_megabytes(store, count):
    def put(key):
        with suppress(errors.ApiError):  # its host may stop
            return store.put(key, os.urandom(1_000_000))

    for number in range(count):
        until(lambda number=number: put(f"k{number}"))


def test_store_outgrows_its_machines_disk(machine, tmp_path, caplog):
    (disk := tmp_path / "disk").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=70m", "tmpfs", disk], check=False).returncode:
        pytest.skip("cannot mount a small disk")
    machine.data = disk / "member"
    try:
        with machine.open() as store:  # the cache fills the disk under a running host
            put_megabytes(store, 90)
            until(lambda: "state_cache_skipped" in caplog.text)
        with machine.open() as store:  # the next one fails to build it
            assert all(store.get(f"k{number}") for number in range(90))
            until(lambda: "state_cache_skipped" in machine.read("notices"))
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def test_store_works_although_the_size_of_files_is_limited(machine, tmp_path):
    with machine.open(storage="memory") as store:
        put_megabytes(store, 5)
    program = f"store = trimaran.open_store_blocking('member', **{machine.settings!r})\nassert store.get('k4')"
    with holding(program, tmp_path, [require_tool("prlimit"), "--fsize=3000000"]):
        until(lambda: "state_cache_skipped" in machine.read("host.log"))
    until(lambda: not has_host(machine.data))


@pytest.mark.parametrize("is_killed", [False, True])
def test_next_script_writes_although_history_has_filled_the_store(machine, tmp_path, is_killed):
    settings = {**machine.settings, "quota_backend_bytes": 2_000_000, "auto_compaction_retention": 0}
    program = f"""
        store = trimaran.open_store_blocking("other", **{settings!r})
        while not store.maintenance.alarms():
            try:
                store.put("k", bytes(100_000))
            except trimaran.errors.NoSpace:
                pass
    """
    with holding(program, tmp_path):
        host = hosts(tmp_path / "other")[-1]
        if is_killed:
            os.kill(host, signal.SIGSTOP)
    if is_killed:
        os.kill(host, signal.SIGKILL)
    until(lambda: not has_host(tmp_path / "other"))
    until(lambda: not machine.sql("SELECT FROM trimaran.members WHERE seen > now() - interval '3 s'"))
    with machine.open(quota_backend_bytes=2_000_000) as store:
        store.put("k", bytes(100_000))


def test_short_scripts_trim_the_log(machine):
    machine.open().close()
    machine.sql(
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(0.5); RETURN NULL; END $$;"
        "CREATE TRIGGER slow BEFORE INSERT ON trimaran.snapshots EXECUTE FUNCTION slow()"
    )
    trimmed = []
    for _ in range(3):
        with machine.open() as store:
            for _ in range(34):
                store.compact(store.put("k", bytes(1_000_000)).revision)
        trimmed += machine.sql("SELECT trimmed FROM trimaran.head")[0]
    assert 0 == trimmed[0] < trimmed[1] < trimmed[2]
    assert not machine.sql("SELECT FROM trimaran.members")


def test_retention_applies_in_a_short_run(machine):
    with machine.open() as store:
        first, *_ = [store.put("k", b"v").revision for _ in range(5)]
    slow_ticks = {"heartbeat_interval": 1_000, "election_timeout": 5_000}
    machine.open(auto_compaction_mode="revision", auto_compaction_retention=2, **slow_ticks).close()
    with machine.open(auto_compaction_retention="1h") as store, pytest.raises(errors.Compacted):
        store.get("k", revision=first)


def test_application_learns_why_the_database_does_not_serve(machine, tmp_path, caplog):
    def lock(store):
        with store.lock("lock", timeout_s=1):
            pytest.fail("it has got the lock")

    async def get_async():
        async with open_store(machine.data, timeout_s=1, **machine.settings) as store:
            await store.get("other")

    reason = "too many connections"
    with machine.open() as store, machine.open(timeout_s=1) as hasty:
        machine.limit_connections(0)
        until(lambda: reason in caplog.text)
        for call in (
            lambda: store.put("k", b"v"),  # the member's own timeout
            lambda: hasty.put("k", b"v"),
            lambda: hasty.increment("counter"),
            lambda: hasty.work_queue("jobs").enqueue(b"job"),
            lambda: lock(hasty),
            lambda: trio.run(get_async),
        ):
            with pytest.raises(errors.ApiError, match=reason):  # which searches the notes too
                call()
        with pytest.raises(TimeoutError, match=reason):
            open_store_blocking(tmp_path / "other", open_timeout_s=10, **machine.settings)
        machine.limit_connections(-1)
        store.put("k", b"v")
        until(lambda: "order_not_reached" not in machine.read("notices"))


def test_reason_ends_with_a_successful_start(machine):
    machine.limit_connections(0)
    with ThreadPoolExecutor(1) as thread:
        opening = thread.submit(machine.open)
        until(lambda: "too many connections" in machine.read("notices"))
        machine.limit_connections(-1)
        with opening.result():
            assert "order_not_reached" not in machine.read("notices")


def test_no_store_is_created_in_a_members_folder(machine):
    machine.open().close()
    with pytest.raises(ConfigError, match="in PostgreSQL"):
        open_store_blocking(machine.data)
    machine.open().close()


@pytest.mark.parametrize(("evidence", "cause"), [("member", "data-dir"), ("other", "has a backup")])
def test_no_store_is_created_in_the_database_beside_another(machine, tmp_path, evidence, cause):
    backup = {"backup_url": str(tmp_path / "backup")}
    open_store_blocking(tmp_path / evidence, **backup).close()
    with pytest.raises(ConfigError, match=cause):
        machine.open(**backup)
    assert not machine.sql("SELECT FROM trimaran.snapshots")
