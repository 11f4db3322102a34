"""Private PostgreSQL servers for tests: a primary, and standbys that can take over."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from select import select

import psycopg

from tests.evidence import scratch
from tests.plugins.frontend.etcd.gateway.postgres import (
    USER,
    WITHIN_S,
    postgres_programs,
    require_postgres,
    unprivileged,
    wait_for,
)
from tests.servers import free_port, require_tool
from trimaran.hooks.order import PendingCall, SharedLog, SharedLogOptions, View
from trimaran_postgresql import PostgresqlOptions, open_log
from trimaran_testing.recording import KeptLog


class Postgres:
    """One server in `folder`, which also has its socket. `fsync` is off: only processes die here."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder = folder
        self.data = folder / name
        self.port = free_port()
        self._log = folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    def dsn(self, **more: str) -> str:
        parts = {"host": "127.0.0.1", "port": str(self.port), "user": USER, "dbname": "postgres", **more}
        return psycopg.conninfo.make_conninfo("", **parts)

    def create(self) -> None:
        self._run("initdb", "-D", self.data, "-U", USER, "--auth=trust", "-N", "-E", "UTF8")

    def copy(self, primary: Postgres) -> None:
        """Make this server a standby, which streams from `primary`."""
        self._run(
            "pg_basebackup",
            "-D",
            self.data,
            "-d",
            primary.dsn(application_name=self.data.name),
            "-R",
            "-N",
            "-c",
            "fast",
        )

    def _run(self, program: str, *arguments: object) -> None:
        command = [*unprivileged(), str(postgres_programs() / program), *map(str, arguments)]
        subprocess.run(command, check=True, capture_output=True, cwd=self.folder)

    def start(self, **settings: str) -> None:
        self.launch(**settings)
        wait_for(f"{self.data.name} answers", self._responds)

    def launch(self, **settings: str) -> None:
        """Start the server without waiting for it."""
        given = {"port": str(self.port), "unix_socket_directories": str(self.folder), "fsync": "off", **settings}
        command = [*unprivileged(), str(postgres_programs() / "postgres"), "-D", str(self.data)]
        for name, value in given.items():
            command += ["-c", f"{name}={value}"]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder)

    def _responds(self) -> bool:
        try:
            self.sql("SELECT 1")
        except psycopg.Error:
            return False
        return True

    def kill(self) -> None:
        """kill -9 for the server and all its processes."""
        if self._process is None:
            return
        self._signal(signal.SIGKILL)
        self._process.wait()
        self._process = None
        (self.data / "postmaster.pid").unlink(missing_ok=True)

    def stop(self) -> None:
        """A fast shutdown, after which the standbys have everything."""
        assert self._process is not None
        self._process.send_signal(signal.SIGINT)
        self._process.wait()
        self._process = None

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        """Send a signal to the server and all its processes."""
        assert self._process is not None
        children = subprocess.run(
            ["pgrep", "-P", str(self._process.pid)], capture_output=True, check=False
        ).stdout.split()
        for pid in (self._process.pid, *map(int, children)):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def promote(self) -> None:
        self.sql("SELECT pg_promote()")

    def sql(self, statement: str, **more: str) -> list[tuple[object, ...]]:
        with psycopg.connect(self.dsn(connect_timeout="5", **more), autocommit=True) as connection:
            found = connection.execute(statement)
            return [] if found.description is None else found.fetchall()


@contextmanager
def postgres_folder() -> Iterator[Path]:
    """A folder for servers; a socket's path has at most 107 bytes."""
    require_postgres()
    with scratch("pg-", "/tmp") as folder:
        folder.chmod(0o700)
        if os.geteuid() == 0:
            shutil.chown(folder, USER, USER)
        yield folder


@contextmanager
def one_postgres(**settings: str) -> Iterator[Postgres]:
    with postgres_folder() as folder:
        server = Postgres(folder, "primary")
        server.create()
        server.start(**settings)
        try:
            yield server
        finally:
            server.kill()


@contextmanager
def postgres_pair(*, synchronous: bool) -> Iterator[tuple[Postgres, Postgres]]:
    """A primary and its standby. A synchronous one has everything that the primary acknowledges."""
    with postgres_folder() as folder:
        primary, standby = Postgres(folder, "primary"), Postgres(folder, "standby")
        primary.create()
        primary.start()
        standby.copy(primary)
        primary.kill()
        try:
            primary.start(synchronous_standby_names="standby" if synchronous else "")
            standby.start()
            state = "sync" if synchronous else "async"
            streams = f"SELECT 1 FROM pg_stat_replication WHERE sync_state = '{state}'"
            wait_for("the standby follows", lambda: primary.sql(streams))
            yield primary, standby
        finally:
            primary.kill()
            standby.kill()


def dsn_of(*servers: Postgres) -> str:
    """One DSN for several servers: members use the primary among them."""
    hosts, ports = ",".join("127.0.0.1" for _ in servers), ",".join(str(server.port) for server in servers)
    return f"host={hosts} port={ports} user={USER} dbname=postgres"


@contextmanager
def pgbouncer(server: Postgres, **settings: str) -> Iterator[int]:
    """A PgBouncer in front of `server`. Yields its port."""
    program, port = require_tool("pgbouncer"), free_port()
    given = {"listen_addr": "127.0.0.1", "listen_port": port, "unix_socket_dir": "", "auth_type": "any", **settings}
    path = server.folder / f"pgbouncer-{port}.ini"
    path.write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={server.port} user={USER}\n[pgbouncer]\n"
        + "".join(f"{name} = {value}\n" for name, value in given.items())
    )
    path.chmod(0o644)
    process = subprocess.Popen([*unprivileged(), program, str(path)], stderr=subprocess.DEVNULL)
    try:
        wait_for("the pooler listens", lambda: _listens(port))
        yield port
    finally:
        process.kill()
        process.wait()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def opened(dsn: str, schema: str = "trimaran") -> SharedLog:
    return open_log(SharedLogOptions(KeptLog(), PostgresqlOptions(dsn, schema, allow_async_replication=True)))


def answer(asked: PendingCall) -> View:
    """Wait for the result of a call as the kernel does."""
    while (view := asked.view()) is None:
        assert select([asked], [], [], WITHIN_S)[0], "the call's socket does not become readable"
    return view


def _set_standby(server: Postgres, name: str) -> None:
    server.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
    server.sql("SELECT pg_reload_conf()")
    wait_for("the setting is loaded", lambda: server.sql("SHOW synchronous_standby_names") == [(name,)])
    server.sql("CHECKPOINT")  # the checkpointer tells the other processes whether to wait


@contextmanager
def absent_standby(server: Postgres) -> Iterator[ThreadPoolExecutor]:
    """Commits wait until the end of the block. Yields threads for the calls that do."""
    with ThreadPoolExecutor(16) as threads:
        _set_standby(server, "absent")
        try:
            yield threads
        finally:
            _set_standby(server, "")
