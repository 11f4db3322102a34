"""A removed run directory, hosts that keep dying, and programs that are in the way of a start."""

import os
import resource
import shutil
import sys

import pytest

import trimaran
from tests import servers
from tests.apps.host.shared.hosts import has_host, holding, hosts, until
from tests.lib.client.embedded.programs import DEADLINE_S, run
from trimaran import errors, open_store_blocking
from trimaran_host.shared.restarts import Restarts
from trimaran_host.shared.run_directory import RunDirectory, leases_of

PATIENT = {"dial_timeout_s": DEADLINE_S}


@pytest.mark.long
def test_clients_rejoin_with_their_locks_after_the_run_directory_is_removed(tmp_path):
    folder = RunDirectory(tmp_path).path
    program = "held = trimaran.open_store_blocking('.').lock('jobs', ttl_s=3600).__enter__()"
    with holding(program, tmp_path) as holder, open_store_blocking(tmp_path, client_options=PATIENT) as store:
        shutil.rmtree(folder.rename(tmp_path / "removed"))
        until(lambda: any(map(leases_of, folder.glob("client-*"))))
        assert store.get_prefix("jobs").count == 1
        holder.kill()
        until(lambda: store.get_prefix("jobs").count == 0)


@pytest.mark.long
def test_server_shares_its_directory_again(tmp_path):
    data = tmp_path / "data"
    with servers.running(servers.trimaran(tmp_path)), open_store_blocking(data) as store:
        store.put("k", b"v")
        RunDirectory(data).path.rename(tmp_path / "removed")
        with open_store_blocking(data) as other:
            assert other.get("k").value == store.get("k").value == b"v"


@pytest.mark.long
def test_emptied_directory_does_not_become_a_new_store(tmp_path):
    with open_store_blocking(data := tmp_path / "data", client_options={"dial_timeout_s": 1}) as store:
        for name in sorted(os.listdir(data), key=lambda name: name == "trimaran.run"):
            (data / name).rename(tmp_path / name)
        until(lambda: not has_host(tmp_path))
        with pytest.raises(errors.NotSent, match="deleted, moved or replaced"):
            store.get("k")
    assert not (data / "format").exists()


@pytest.mark.long
def test_error_of_a_running_host_reaches_the_programs_log(tmp_path, caplog):
    with open_store_blocking(tmp_path) as store:
        resource.prlimit(hosts(tmp_path)[0], resource.RLIMIT_FSIZE, (1 << 16, 1 << 16))
        with pytest.raises(errors.ApiError):
            store.put("k", bytes(1 << 20))
        until(lambda: "File too large" in caplog.text)


@pytest.mark.parametrize(
    ("error", "expected"), [("full", [0, 1, 2, 4, 8, 15, 15, 0]), ("", [0, 0.5, 1, 2, 2, 2, 2, 0])]
)
def test_pauses_grow_until_a_host_is_stable(error, expected):
    restarts, now, pauses, logged = Restarts(), 0, [], 0
    for life_s in [1] * 7 + [60]:
        restarts.served(now)
        restarts.missing(now := now + life_s)
        logged += bool(error) and restarts.failed(error, now)
        pauses.append(restarts.due_at - now)
        now = restarts.due_at
    assert (pauses, logged) == (expected, 2 if error else 0)


@pytest.mark.long
def test_host_starts_while_the_openers_loop_is_blocked(tmp_path):
    program = """
        import asyncio, pathlib, socket, time, trimaran
        socket.setdefaulttimeout(0.001)

        async def block():
            while not (log := pathlib.Path("trimaran.run/host.log")).exists():
                await asyncio.sleep(0)
            while "INFO ready" not in log.read_text():
                time.sleep(0.02)

        async def main():
            blocking = asyncio.create_task(block())
            async with trimaran.open_store(".") as store:
                print(await store.increment("n"))
            await blocking

        asyncio.run(main())
    """
    assert run(program, tmp_path) == ["1"]


def test_frozen_program_cannot_start_a_host(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(trimaran.StartupError, match="use open_node_blocking"):
        open_store_blocking(tmp_path)
