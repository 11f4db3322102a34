"""Mistakes that authors of plugins make, each in an otherwise correct plugin, and the test of a suite that finds it."""

from __future__ import annotations

import inspect
import threading
from pathlib import Path
from typing import Any

import pytest
import trio

import trimaran_testing.frontend
import trimaran_testing.loop
import trimaran_testing.order
import trimaran_testing.transport_tests
from tests.hooks.broken_logs import OUTAGE_MISTAKES, OutageContract
from tests.hooks.generated import generated
from tests.hooks.late_log import LateLog, LateServer
from trimaran.hooks.storage import StorageError
from trimaran.hooks.transport import TransportError
from trimaran_memory import MemoryState
from trimaran_testing.loop import open_sockets
from trimaran_testing.storage import StorageContract, Stores


def links(name: str) -> dict[str, str]:
    return {"trimaran_support.framing import StreamLink": f"tests.hooks.broken_links import {name} as StreamLink"}


NOT_SYNCED = {"            fsync_data(fd)\n": ""}
# Lines of the template for a shared log, before which mistakes are inserted.
MEMBERS_EXPIRE = '            database.execute("REPLACE INTO members VALUES (?, ?)", [member, now])\n'
APPENDED = "            return self._view(database, after)\n\n    def read"
READ = '            database.execute("BEGIN")  #'

#: By mistake: the kind of plugin, what is changed in the one that `trimaran plugin new` writes, and the test.
MISTAKES: dict[str, tuple[str, dict[str, str], str]] = {
    "entries that are not synced": ("storage", NOT_SYNCED, "test_what_was_appended_survives_a_power_cut"),
    "a reset that is not synced": ("storage", NOT_SYNCED, "test_a_reset_survives_a_power_cut"),
    "batches that reach the disk in any order": (
        "storage",
        NOT_SYNCED,
        "test_a_power_cut_leaves_all_batches_up_to_one",
    ),
    "a new content that is written over the old one": (
        "storage",
        {
            "                fsync_file(fd)\n                os.rename(fresh, self.path)\n": (
                "                os.pwrite(self._fd or 0, fresh.read_bytes(), 0)\n"
            )
        },
        "test_an_install_survives_a_power_cut",
    ),
    "keys in the order of text": (
        "storage",
        {
            "return sorted(self._pairs.get(bucket, {}).items())": "return sorted(self._pairs.get(bucket, {}).items(), "
            'key=lambda pair: pair[0].decode("utf-8", "replace"))'
        },
        "test_keys_of_any_length_are_kept_in_order",
    ),
    "long keys by their beginning": (
        "storage",
        {
            "return self._pairs.get(bucket, {}).get(key)": "return next((value for known, value in "
            "sorted(self._pairs.get(bucket, {}).items()) if known[:1000] == key[:1000]), None)"
        },
        "test_keys_of_any_length_are_kept_in_order",
    ),
    "a log for the thread that opened it": (
        "storage",
        {
            "from typing import Any\n\nfrom trimaran.hooks.storage import LogContents\n": (
                "from threading import get_ident\nfrom typing import Any\n\nfrom trimaran.hooks.storage import LogContents\n"
            ),
            "        self._hard_state = HardState()\n": "        self._hard_state, self._thread = HardState(), get_ident()\n",
            "        self._check(entries)\n": "        assert self._thread == get_ident()\n        self._check(entries)\n",
        },
        "test_a_log_can_be_used_on_any_thread",
    ),
    "a member's id with a sign": (
        "storage",
        {'HardState(*record["hard_state"])': 'HardState(*(number & (1 << 63) - 1 for number in record["hard_state"]))'},
        "test_numbers_may_be_large",
    ),
    "a file that stays open": (
        "storage",
        {"            os.close(self._fd)\n            self._fd = None\n": "            self._fd = None\n"},
        "test_a_closed_log_has_no_file_open",
    ),
    "a receive that loses half a message when it is cancelled": (
        "transport",
        links("LosesHalves"),
        "test_a_cancelled_receive_loses_nothing",
    ),
    "messages that can be changed": (
        "transport",
        links("GivesBuffers"),
        "test_messages_arrive_whole_and_in_order_both_ways",
    ),
    "a dial that blocks the loop": (
        "transport",
        {
            "import socket\n": "import socket\nimport time\n",
            "            link = StreamLink(": "            time.sleep(0.06)\n            link = StreamLink(",
        },
        "test_the_loop_is_not_held",
    ),
    "a request that blocks the loop": (
        "frontend",
        {
            "import socket\nfrom collections": "import socket\nimport time\nfrom collections",
            "        word, _, rest = line": "        time.sleep(0.06)\n        word, _, rest = line",
        },
        "test_the_loop_is_not_held",
    ),
    "a token that takes long to look up": (
        "auth",
        {
            "import hashlib\nimport tomllib\n": "import hashlib\nimport time\nimport tomllib\n",
            "        user = self._users.get(digest)\n": "        time.sleep(0.06)\n        user = self._users.get(digest)\n",
        },
        "test_a_token_is_resolved_without_holding_the_loop",
    ),
    "batches that are not synced": (
        "order",
        {"synchronous = FULL": "synchronous = OFF"},
        "test_what_was_appended_survives_a_power_cut",
    ),
    "a repeated batch that is added again": (
        "order",
        {"mark UNIQUE": "mark", "[mark]).fetchone():": "[-1]).fetchone():"},
        "test_a_repeated_batch_is_added_once",
    ),
    "a late attempt that is taken for a new one": (
        "order",
        {"if trimmed > after:": "if trimmed > after + 1000:"},
        "test_a_late_attempt_is_refused",
    ),
    "deduplication marks that expire": (
        "order",
        {
            "mark UNIQUE, data);": "mark, data);\nCREATE TABLE IF NOT EXISTS marks (mark, at);",
            '"SELECT 1 FROM batches WHERE mark = ?", [mark]).fetchone():\n': (
                '"SELECT 1 FROM marks WHERE mark = ? AND at > ?", [mark, time.time() - 3600]).fetchone():\n'
                '                database.execute("INSERT INTO marks VALUES (?, ?)", [mark, time.time()])\n'
            ),
        },
        "test_batches_and_their_marks_do_not_expire",
    ),
    "batches that are deleted by age": (
        "order",
        {
            MEMBERS_EXPIRE: '            if database.execute("SELECT 1 FROM members WHERE seen < ?", [now - 86400]).fetchall():\n'
            '                database.execute("DELETE FROM batches WHERE last < 3")\n' + MEMBERS_EXPIRE
        },
        "test_batches_and_their_marks_do_not_expire",
    ),
    "a log that drops old batches to limit its length": (
        "order",
        {APPENDED: '            database.execute("DELETE FROM batches WHERE last < ?", [after - 1000])\n' + APPENDED},
        "test_a_long_log_keeps_its_oldest_batches",
    ),
    "a snapshot that expires": (
        "order",
        {
            'term, mark, data);\n"""': 'term, mark, data);\nCREATE TABLE IF NOT EXISTS saved (at);\n"""',
            '            database.execute("DELETE FROM snapshot")\n': (
                '            database.execute("DELETE FROM snapshot")\n'
                '            database.execute("INSERT INTO saved VALUES (?)", [time.time()])\n'
            ),
            'snapshot ORDER BY part")': 'snapshot WHERE (SELECT max(at) FROM saved) > ?", [time.time() - 86400])',
        },
        "test_the_snapshot_does_not_expire",
    ),
    "a read that gets the last index and the batches in two round trips": (
        "order",
        {
            READ: "            view = self._view(database, after)\n            time.sleep(0.002)\n"
            "            return view._replace(batches=self._view(database, after).batches)\n" + READ
        },
        "test_a_view_is_consistent_while_the_log_changes",
    ),
    "a read that gets the batches and the last index in two round trips": (
        "order",
        {
            READ: "            batches = self._view(database, after).batches\n            time.sleep(0.002)\n"
            "            return self._view(database, after)._replace(batches=batches)\n" + READ
        },
        "test_a_view_is_consistent_while_the_log_changes",
    ),
    "an append that wakes no waiter": (
        "order",
        {'"PRAGMA data_version"': '"SELECT max(id) FROM letters"'},
        "test_an_append_wakes_a_waiting_member",
    ),
    "a frontend that tells no member of clients that go": (
        "frontend",
        {"self.on_cancel()\n": "pass\n"},
        "test_the_member_hears_of_a_client_that_goes",
    ),
    "a frontend without a high-water mark": (
        "frontend",
        {"return len(self._unsent) < HIGH_WATER_BYTES": "return True"},
        "test_a_client_that_does_not_read_holds_the_sender_up",
    ),
    "tokens in the wrong hands": (
        "auth",
        {"user = self._users.get(digest)": 'user = self._users.get(digest, "root")'},
        "test_what_is_no_token_is_none_and_no_error",
    ),
    "options that are not looked at": (
        "auth",
        {"self._users = read_users(options.options.file)": "self._users = {}"},
        "test_options_it_cannot_work_with_are_refused_before_anything_is_served",
    ),
    "messages in another order": (
        "transport",
        links("Reorders"),
        "test_messages_arrive_whole_and_in_order_both_ways",
    ),
    "messages that never arrive": (
        "transport",
        links("DropsTheLast"),
        "test_an_orderly_close_comes_after_all_messages",
    ),
    "a proof that holds for anybody": (
        "transport",
        {'this machine", self._options.message_bytes_max': 'here", 1000, proved=frozenset({1})'},
        "test_what_is_proved_names_the_other_member",
    ),
    "a peer that is taken for a member unproved": (
        "transport",
        {'this machine", self._options.message_bytes_max': 'here", 1000, proved=frozenset({2})'},
        "test_a_member_that_was_removed_does_not_prove_to_be_it",
    ),
    "messages of any size": (
        "transport",
        {"StreamLink(stream, url, self._options.message_bytes_max)": "StreamLink(stream, url, 1 << 30)"},
        "test_a_sender_refuses_a_message_above_the_limit",
    ),
    "a socket that a failed dial leaves": (
        "transport",
        {
            "await link.aclose()\n                raise\n": "self._sockets.append(stream.socket)\n                raise\n"
        },
        "test_a_failed_dial_leaves_no_socket_open",
    ),
    "a socket file that a killed process has left": (
        "transport",
        {
            "self._sockets.append(bind_file(path_in(url), 256))": "bound = socket.socket(socket.AF_UNIX)\n"
            "            self._sockets.append(bound)\n            bound.bind(path_in(url))\n            bound.listen(256)\n"
            "            bound.setblocking(False)"
        },
        "test_a_member_that_was_killed_listens_at_its_address_again",
    ),
}


def run(suite: Any, test: str, folder: Path) -> None:
    """Frontends have no files."""
    function = getattr(suite, test)
    function(*[folder] * len(inspect.signature(function).parameters))


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_found(mistake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Short, because the suites wait in vain.
    monkeypatch.setattr(trimaran_testing.loop, "_CLOSING_S", 0.5)
    for suites in (trimaran_testing.frontend, trimaran_testing.transport_tests):
        monkeypatch.setattr(suites, "_DEADLINE_S", 4.0)
    monkeypatch.setattr(trimaran_testing.order, "_SOON_S", 2.0)
    kind, changes, test = MISTAKES[mistake]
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


@pytest.mark.parametrize("mistake", OUTAGE_MISTAKES)
def test_a_mistake_of_a_shared_log_during_an_outage_is_found(
    mistake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, test, message = OUTAGE_MISTAKES[mistake]
    # Short where the suite waits in vain.
    monkeypatch.setattr(trimaran_testing.order, "_SOON_S", 0.5)
    if "did not end" in message:
        monkeypatch.setattr(OutageContract, "call_deadline_s", 0.5)
    with pytest.raises(AssertionError, match=message) as raised:
        run(OutageContract(connection), test, tmp_path)
    assert "The promise: " in raised.value.__notes__[-1]


@pytest.mark.parametrize("test", sorted({test for _, test, _ in OUTAGE_MISTAKES.values()}))
def test_a_shared_log_without_these_mistakes_passes(test: str, tmp_path: Path) -> None:
    run(OutageContract(), test, tmp_path)


#: These take a server of their own.
ON_A_SERVER = {
    "a server that goes on with the last statement of a killed process": (
        "test_what_a_killed_process_has_begun_does_not_arrive_later"
    ),
    "a place on a server that two processes can have": "test_a_second_process_is_kept_out_of_a_server",
}


class _OnAServer(StorageContract):
    kills = 20  # some processes are killed before they have sent everything

    def __init__(self, address: Path) -> None:
        self._address = address
        self.logs: list[LateLog] = []

    def open(self, path: Path) -> Stores:
        self.logs.append(LateLog(self._address))
        return Stores(self.logs[-1], MemoryState())


@pytest.mark.parametrize("mistake", ON_A_SERVER)
def test_a_mistake_of_a_storage_on_a_server_is_found(mistake: str, tmp_path: Path) -> None:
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
