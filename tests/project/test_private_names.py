"""If a new release of a dependency lacks a private name, trimaran falls back, or says what to install."""

import _ssl
import runpy
import sys
import time
import tomllib
from contextvars import Context
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from packaging.requirements import Requirement

import trimaran
from tests.build import REPOSITORY
from trimaran.hooks.order import SharedLogError
from trimaran_cipher import cipher
from trimaran_client.blocking import blocks as holding
from trimaran_client.life import system_tasks
from trimaran_h2 import headers
from trimaran_postgresql import dial
from trimaran_support.tls_files import TlsFileError, require_verified_chains
from trimaran_testing import frozen_time
from trimaran_testing.sim import trio_process
from trimaran_testing.sim.aio.ordering import ordered_cancellation


def load_again(module):
    """From its source, which a compiled build has too."""
    path = Path(module.__file__).with_name(f"{module.__name__.rpartition('.')[2]}.py")
    return SimpleNamespace(**runpy.run_path(str(path)))


@pytest.mark.parametrize("sodium", [None, SimpleNamespace()], ids=["no module", "no attribute"])
def test_encrypted_data_is_interchangeable_without_pynacls_private_module(monkeypatch, sodium):
    monkeypatch.setitem(sys.modules, "nacl._sodium", sodium)
    direct = cipher.new_key()
    public = load_again(cipher).Key(direct.secret)
    contexts, plaintexts = [b"a", b"", b"c"], [b"", b"text", bytes(70_000)]
    for writer, reader in ((direct, public), (public, direct)):
        sealed = writer.seal_all(contexts, plaintexts)
        assert list(map(reader.unseal, contexts, sealed)) == plaintexts
        assert reader.unseal(b"elsewhere", sealed[1]) is None
        assert reader.unseal(b"", sealed[1][:-1]) is None
    assert public.seal(b"", b"") != public.seal(b"", b"")


def test_current_pynacl_needs_no_fallback():
    assert None not in (cipher._encrypt, cipher._decrypt, cipher._fill_random)


def upper_bound(name):
    listed = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["dependencies"]
    (requirement,) = (each for each in map(Requirement, listed) if each.name == name)
    return next((str(each) for each in requirement.specifier if each.operator == "<"), None)


@pytest.mark.parametrize("module", ["hpack.table", "hpack.huffman_table"])
def test_unsupported_hpack_is_reported_with_the_declared_bound(monkeypatch, module):
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(ImportError, match=f"pip install 'hpack{upper_bound('hpack')}'"):
        load_again(headers)


def test_sortedcontainers_is_bounded_to_the_tested_minor_version():
    major, minor, _ = import_module("sortedcontainers").__version__.split(".")
    assert upper_bound("sortedcontainers") == f"<{major}.{int(minor) + 1}"


def test_trio_clock_that_cannot_be_replaced_causes_a_warning(monkeypatch):
    async def main():
        with monkeypatch.context() as patch:
            patch.setattr(trio.lowlevel, "current_task", object)
            frozen_time._replace_clock()

    monkeypatch.setattr(frozen_time, "find_spec", lambda name: name)
    with pytest.warns(RuntimeWarning, match="freezegun stops trimaran's timers"):
        trio.run(main)


@pytest.mark.parametrize("origin", [-1e6, 1e6])
def test_trio_clock_does_not_jump_if_monotonic_has_another_origin(monkeypatch, origin):
    async def main():
        former, before = trio.lowlevel.current_clock(), trio.current_time()
        frozen_time._replace_clock()
        assert trio.lowlevel.current_clock() is not former
        assert before <= trio.current_time() < before + abs(origin) / 2

    monkeypatch.setattr(frozen_time, "find_spec", lambda name: name)
    monkeypatch.setattr(frozen_time, "monotonic", lambda: time.perf_counter() + origin)
    trio.run(main)


def test_background_task_runs_without_trios_protection_flag(monkeypatch):
    spawn = trio.lowlevel.spawn_system_task

    def spawn_without_flag(*arguments, **options):
        spawn(*arguments, **options)
        return object()

    async def main():
        send, receive = trio.open_memory_channel(1)
        assert system_tasks.try_to_spawn_system_task(lambda: send.send("ran"), Context(), None)
        return await receive.receive()

    monkeypatch.setattr(trio.lowlevel, "spawn_system_task", spawn_without_flag)
    assert trio.run(main) == "ran"


def test_blocks_are_exited_without_known_opcodes(monkeypatch, tmp_path):
    assert holding._WITH_OPCODES, "add this Python's opcode"
    with monkeypatch.context() as patch:
        patch.setattr("dis.opmap", {})
        monkeypatch.setattr(holding, "_WITH_OPCODES", load_again(holding)._WITH_OPCODES)
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as node:
        with node.lock("jobs") as lock:
            held = lock.held
            assert node.txn(compare=[held]).succeeded
        assert not node.txn(compare=[held]).succeeded


@pytest.mark.parametrize("name", ["_SSLSocket", "Certificate"])
def test_python_without_verified_chains_is_reported(monkeypatch, name):
    monkeypatch.delattr(_ssl, name)
    with pytest.raises(TlsFileError, match="this Python cannot list a certificate's CAs"):
        require_verified_chains()


@pytest.mark.parametrize("name", ["_r", "_ALLOW_DETERMINISTIC_SCHEDULING", "Runner"])
def test_simulator_reports_an_unsupported_trio(monkeypatch, name):
    monkeypatch.delattr(f"trio._core._run.{name}")
    with pytest.raises(ImportError, match="the simulator does not support trio"):
        load_again(trio_process)


def test_psycopg_whose_libpq_is_not_found_is_reported(monkeypatch, tmp_path):
    monkeypatch.setattr(dial.pq, "__impl__", "renamed")
    with pytest.raises(SharedLogError, match="cannot find the libpq of psycopg"):
        load_again(dial).dial(f"host={tmp_path}", "nowhere", 1, lambda: False)


def test_simulator_reports_an_unsupported_anyio(monkeypatch):
    with ordered_cancellation():
        monkeypatch.setitem(sys.modules, "anyio._backends._asyncio", None)
    with pytest.raises(ImportError, match="the simulator does not support anyio"), ordered_cancellation():
        pass
