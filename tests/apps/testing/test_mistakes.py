"""Mistakes that authors of plugins make, each in an otherwise correct plugin, and the test of a suite that finds it."""

from __future__ import annotations

import shutil
import threading
from pathlib import Path

import pytest
import trio

import trimaran_testing.frontend
import trimaran_testing.loop
import trimaran_testing.order
import trimaran_testing.transport_tests
from tests.apps.testing.broken_logs import OUTAGE_MISTAKES, OutageContract
from tests.apps.testing.generated import generated
from tests.apps.testing.late_log import LateLog, LateServer
from tests.apps.testing.mistakes import IN_A_FULL_STATE, MISTAKES, ON_A_SERVER, run
from trimaran.hooks.storage import StorageError
from trimaran.hooks.transport import TransportError
from trimaran_cli import scaffold
from trimaran_memory import MemoryState
from trimaran_testing.loop import open_sockets
from trimaran_testing.storage import StorageContract, Stores


def use_the_full_state(folder, monkeypatch):
    templates = shutil.copytree(scaffold._TEMPLATES, folder / "templates")
    shutil.copytree(Path(__file__).with_name("full_state"), templates / "storage", dirs_exist_ok=True)
    monkeypatch.setattr(scaffold, "_TEMPLATES", templates)


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_detected(mistake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Short, because the suites wait in vain.
    monkeypatch.setattr(trimaran_testing.loop, "_CLOSING_S", 0.5)
    for suites in (trimaran_testing.frontend, trimaran_testing.transport_tests):
        monkeypatch.setattr(suites, "_DEADLINE_S", 4.0)
    monkeypatch.setattr(trimaran_testing.order, "_SOON_S", 2.0)
    kind, changes, test = MISTAKES[mistake]
    if mistake in IN_A_FULL_STATE:
        use_the_full_state(tmp_path, monkeypatch)
    (tmp_path / "package").mkdir()
    (tmp_path / "data").mkdir()
    suite = generated(kind, changes, tmp_path / "package")
    before = open_sockets()
    # On a busy machine the time may end before the suite waits; the error is still found.
    with pytest.raises((AssertionError, ExceptionGroup, StorageError, TransportError, trio.TooSlowError)) as raised:
        run(suite, test, tmp_path / "data")
    assert "The promise: " in raised.value.__notes__[-1]
    assert open_sockets() <= before, "the suite leaves open what it opened"  # `raised` keeps them from being collected


@pytest.mark.parametrize("kind", sorted({kind for kind, _, _ in MISTAKES.values()}))
def test_the_plugin_without_mistakes_passes_the_same_tests(kind: str, tmp_path: Path) -> None:
    (tmp_path / "package").mkdir()
    suite = generated(kind, {}, tmp_path / "package")
    for number, test in enumerate(sorted({test for each, _, test in MISTAKES.values() if each == kind})):
        (tmp_path / str(number)).mkdir()
        run(suite, test, tmp_path / str(number))


@pytest.mark.parametrize("test", sorted({MISTAKES[mistake][2] for mistake in IN_A_FULL_STATE}))
def test_the_full_state_without_mistakes_passes_the_same_tests(test: str, tmp_path: Path, monkeypatch) -> None:
    use_the_full_state(tmp_path, monkeypatch)
    (tmp_path / "data").mkdir()
    run(generated("storage", {}, tmp_path / "package"), test, tmp_path / "data")


@pytest.mark.parametrize("mistake", OUTAGE_MISTAKES)
def test_a_mistake_of_a_shared_log_during_an_outage_is_detected(
    mistake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, test, message = OUTAGE_MISTAKES[mistake]
    # Short, because the suite waits in vain.
    monkeypatch.setattr(trimaran_testing.order, "_SOON_S", 0.5)
    if "did not end" in message:
        monkeypatch.setattr(OutageContract, "call_deadline_s", 0.5)
    with pytest.raises(AssertionError, match=message) as raised:
        run(OutageContract(connection), test, tmp_path)
    assert "The promise: " in raised.value.__notes__[-1]


@pytest.mark.parametrize("test", sorted({test for _, test, _ in OUTAGE_MISTAKES.values()}))
def test_a_shared_log_without_these_mistakes_passes(test: str, tmp_path: Path) -> None:
    run(OutageContract(), test, tmp_path)


class _OnAServer(StorageContract):
    kills = 20  # some processes are killed before they have sent everything

    def __init__(self, address: Path) -> None:
        self._address = address
        self.logs: list[LateLog] = []

    def open(self, path: Path) -> Stores:
        self.logs.append(LateLog(self._address))
        return Stores(self.logs[-1], MemoryState())


@pytest.mark.parametrize("mistake", ON_A_SERVER)
def test_a_mistake_of_a_storage_backend_on_a_server_is_detected(mistake: str, tmp_path: Path) -> None:
    with LateServer(tmp_path / "server") as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        suite = _OnAServer(tmp_path / "server")
        (tmp_path / "data").mkdir()
        try:
            with pytest.raises(AssertionError) as raised:
                getattr(suite, ON_A_SERVER[mistake])(tmp_path / "data")
        finally:
            for log in suite.logs:
                log.close()  # a failed test leaves its own open
            server.shutdown()
    assert "The promise: " in raised.value.__notes__[-1]
