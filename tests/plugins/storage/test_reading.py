"""Other programs read `state.db` while a member runs (docs/state-file.md), and do not block the member."""

from __future__ import annotations

import json
import os
import re
import shlex
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.servers import REPOSITORY, Server, require_tool, running, trimaran
from tests.system.durability.workload import Client, Ledger, Load, judge
from trimaran.api import messages as pb

pytestmark = pytest.mark.long

PAGE = (REPOSITORY / "docs" / "state-file.md").read_text()
DEADLINE_S = 60
WRITERS = 3
WRITES = 80


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Server]:
    with running(trimaran(tmp_path)) as server:
        yield server


def connect(server: Server) -> sqlite3.Connection:
    path = server.directory / "data" / "state.db"
    return sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True, isolation_level=None)


def await_state(server: Server, client: Client) -> None:
    """Wait until the file contains everything that the member has acknowledged."""
    applied = client.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse).raftAppliedIndex
    deadline = time.monotonic() + DEADLINE_S
    with closing(connect(server)) as reader:
        while reader.execute("SELECT applied_index FROM meta").fetchone()[0] < applied:
            assert time.monotonic() < deadline, f"the file has not come to entry {applied}"
            time.sleep(0.02)


def test_the_documented_queries_match_the_output(member: Server, tmp_path: Path) -> None:
    require_tool("etcdctl")
    client = Client(member.address)
    programs = os.pathsep.join([str(Path(sys.executable).parent), "/usr/local/bin", "/usr/bin", "/bin"])
    environment = {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": member.url, "PATH": programs}
    blocks = re.findall(r"```(\w+)\n(.*?)```", PAGE, re.DOTALL)
    commands = 0
    for number, (kind, text) in enumerate(blocks):
        if kind == "console":
            for command, output in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", text, re.MULTILINE):
                await_state(member, client)
                assert ran(["/bin/bash", "-c", command], environment, tmp_path) == output, command
                commands += 1
        elif kind == "python":
            await_state(member, client)
            assert ran([sys.executable, "-c", text], environment, tmp_path) == blocks[number + 1][1]
            commands += 1
    client.close()
    assert commands == 7


def ran(command: list[str], environment: dict[str, str], folder: Path) -> str:
    done = subprocess.run(
        command, env=environment, cwd=folder, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    return "\n".join(line.rstrip() for line in done.stdout.splitlines()) + "\n" if done.stdout else done.stderr


def check(server: Server) -> None:
    command = [sys.executable, "-m", "trimaran", "check", str(server.directory / "data")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


class Readers:
    """Threads that query in a loop, each with its own connection, until the block ends; their errors are raised."""

    def __init__(self, server: Server, looks: Sequence[Callable[[sqlite3.Connection], None]]) -> None:
        self._server = server
        self._over = threading.Event()
        self._errors: list[BaseException] = []
        self.rounds = [0] * len(looks)
        self._threads = [threading.Thread(target=self._run, args=pair) for pair in enumerate(looks)]

    def _run(self, number: int, look: Callable[[sqlite3.Connection], None]) -> None:
        try:
            while not self._over.is_set():
                with closing(connect(self._server)) as reader:
                    look(reader)
                self.rounds[number] += 1
        except BaseException as error:
            self._errors.append(error)

    def __enter__(self) -> Readers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()
        if self._errors:
            raise self._errors[0]


def whole_transactions(reader: sqlite3.Connection) -> None:
    """tests/system/durability/workload.py: a transaction writes its number under a/ and, forty times over, under b/."""
    rows: dict[str, str] = dict(reader.execute("SELECT key, value FROM current WHERE key < 'c'").fetchall())
    for writer in range(WRITERS):
        assert rows.get(f"b/{writer}", "") == rows.get(f"a/{writer}", "") * 40


def whole_history(reader: sqlite3.Connection) -> None:
    revisions, newest, changes = reader.execute(
        "SELECT count(DISTINCT main), max(main), count(*) FROM history"
    ).fetchone()
    assert revisions == (newest or 1) - 1, "a revision is missing"
    assert changes == 4 * revisions, "a transaction is there in part"


def one_view_in_a_transaction(reader: sqlite3.Connection) -> None:
    reader.execute("BEGIN")
    first = reader.execute("SELECT revision, applied_index FROM meta").fetchone()
    whole_transactions(reader)
    assert reader.execute("SELECT revision, applied_index FROM meta").fetchone() == first
    newest = reader.execute("SELECT coalesce(max(mod_revision), 1) FROM current").fetchone()[0]
    assert newest <= first[0]
    reader.execute("COMMIT")


def test_readers_see_whole_transactions_and_do_not_block_writers(tmp_path: Path) -> None:
    server = trimaran(tmp_path)
    ledgers = [Ledger(writer) for writer in range(WRITERS)]
    looks = [whole_transactions, whole_history, one_view_in_a_transaction]
    with running(server):
        with Readers(server, looks) as readers, Load(server.address, ledgers, writes_max=WRITES) as load:
            load.join()
        client = Client(server.address)
        judge(client, ledgers, Random(0))
        client.close()
    assert [ledger.attempted for ledger in ledgers] == [len(ledger.acknowledged) for ledger in ledgers] == [WRITES] * 3
    assert min(readers.rounds) > 0
    check(server)


def test_a_transaction_that_is_left_open_keeps_its_view_and_does_not_block_writers(tmp_path: Path) -> None:
    """It does not block a checkpoint either: after a checkpoint and a normal stop, one file contains all data."""
    server = trimaran(tmp_path)
    ledgers = [Ledger(writer) for writer in range(WRITERS)]
    with running(server):
        client = Client(server.address)
        client.call("KV/Put", pb.PutRequest(key=b"a/early", value=b"1"), pb.PutResponse)
        await_state(server, client)
        reader = connect(server)
        reader.execute("BEGIN")
        seen = reader.execute("SELECT * FROM history").fetchall()
        with Load(server.address, ledgers, writes_max=WRITES) as load:
            load.join()
        assert [len(ledger.acknowledged) for ledger in ledgers] == [WRITES] * WRITERS
        await_state(server, client)
        client.call("Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)
        client.call("KV/Put", pb.PutRequest(key=b"a/late", value=b"1"), pb.PutResponse)
        assert len(reader.execute("SELECT * FROM history").fetchall()) == len(seen) == 1
        reader.execute("COMMIT")
        await_state(server, client)
        assert reader.execute("SELECT max(main) FROM history").fetchone()[0] == 3 + WRITERS * WRITES
        reader.close()
        client.close()
    assert not (tmp_path / "data" / "state.db-wal").exists()
    check(server)


def test_a_member_that_stops_during_a_read_leaves_a_valid_file(tmp_path: Path) -> None:
    server = trimaran(tmp_path)
    with running(server):
        with Load(server.address, [Ledger(0)], writes_max=20) as load:
            load.join()
        reader = connect(server)
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM history").fetchone()
    assert (tmp_path / "data" / "state.db-wal").exists(), "the reader did not keep the WAL"
    with running(server):
        client = Client(server.address)
        assert client.range(b"log/", b"log0").count == 20
        client.close()
    reader.close()
    check(server)


def test_datasette_shows_the_file_of_a_running_member(member: Server) -> None:
    pytest.importorskip("datasette", reason="datasette is not installed (pip install datasette)")
    client = Client(member.address)
    for key, value in ((b"a", b"1"), (b"b", b"\xff"), (b"a", b"2")):
        client.call("KV/Put", pb.PutRequest(key=key, value=value), pb.PutResponse)
    await_state(member, client)

    def shown(path: str) -> Any:
        file = member.directory / "data" / "state.db"
        command = [sys.executable, "-W", "ignore", "-m", "datasette", str(file), "--get", path]
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        assert done.returncode == 0, f"{shlex.join(command)}\n{done.stderr}"
        return json.loads(done.stdout)

    assert [row["value"] for row in shown("/state/history.json?_shape=array&key=a")] == ["1", "2"]
    assert shown("/state/meta.json?_shape=array")[0]["revision"] == 4
    client.call("KV/Put", pb.PutRequest(key=b"a", value=b"3"), pb.PutResponse)
    client.close()
