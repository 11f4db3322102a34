"""Rows for the command line, starts and joins. The CPU time of the tools counts too."""

import shutil
import time
from functools import partial

import trimaran
from tests import servers
from tests.benchmark.breadth.sides import PREFIX, Row

_REPEATS = 3


def _short(line, side, stdin=b""):
    with side.timed(_REPEATS, with_tools=True):
        for _ in range(_REPEATS):
            side.run(*side.ctl, *line.split(), stdin=stdin)


def _long(*words, side):
    with side.timed(with_tools=True):
        side.run(*side.ctl, "--command-timeout=5m", *words)


def _save(side):
    _long("snapshot", "save", side.folder / "snapshot", side=side)


def _status(side):
    with side.timed(with_tools=True):
        side.run(*side.utl, "snapshot", "status", side.folder / "snapshot")


def _restore(side):
    """Includes the first start, because either side may leave work for that."""
    restored = side.new_server("restored")
    identity = [each for each in restored.command if each.startswith(("--name=", "--initial-"))]
    data_dir = restored.directory / "data"
    try:
        with side.timed(with_tools=True, others=[restored]):
            side.run(*side.utl, "snapshot", "restore", side.folder / "snapshot", "--data-dir", data_dir, *identity)
            restored.start()
        with trimaran.connect_blocking(restored.url) as client:
            assert client.get_prefix(PREFIX, count_only=True).count == len(side.keys)
    finally:
        restored.kill()
        shutil.rmtree(restored.directory)


def _start(end, side):
    side.client.close()
    end(side.server)
    with side.timed():
        side.server.start()
    side.client = side.connect()


def _until_revision(server, revision):
    server.wait_healthy()
    with trimaran.connect_blocking(server.url) as client:
        while client.request(trimaran.Get("hot", serializable=True)).revision < revision:
            time.sleep(0.02)


def _join(side):
    learner = side.new_server("learner", "--initial-cluster-state=existing")
    learner.command.append(f"--initial-cluster=member={side.server.peer_url},learner={learner.peer_url}")
    added = side.client.cluster.add([learner.peer_url], learner=True)
    revision = side.client.put("hot", b"").revision
    try:
        with side.timed(others=[learner]):
            learner.launch()
            _until_revision(learner, revision)
    finally:
        side.client.cluster.remove(added.member.id)
        learner.kill()
        shutil.rmtree(learner.directory)


_SHORT = ("put hot value", "get hot", "del missing", "lease grant 1", "member list", "endpoint health")
JOIN = Row("a learner joins", "server", _join, repeatable=False)
ROWS = [
    *(Row(f"`{line}`", "command", partial(_short, line), sized=False) for line in _SHORT),
    Row("`txn`", "command", partial(_short, "txn", stdin=b'version("hot") > "0"\n\nput hot 1\n\n\n'), sized=False),
    Row("`get --prefix`", "command", lambda side: _long("get", "--prefix", PREFIX, side=side)),
    Row("`get --prefix -w json`", "command", lambda side: _long("get", "--prefix", PREFIX, "-w", "json", side=side)),
    Row("`snapshot save`", "command", _save),
    Row("`snapshot status`", "command", _status),
    Row("`snapshot restore` and the first start", "command", _restore),
    Row("start after a stop", "server", partial(_start, servers.Server.stop)),
    Row("start after a crash", "server", partial(_start, servers.Server.kill)),
]
