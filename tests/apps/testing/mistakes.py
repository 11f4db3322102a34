"""Common mistakes of plugin authors, and the contract test that must detect each."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any


def links(name: str) -> dict[str, str]:
    return {
        "trimaran_support.framing import StreamLink": f"tests.apps.testing.broken_links import {name} as StreamLink"
    }


NOT_SYNCED = {"            fsync_data(fd)\n": ""}
# Lines of the template for a shared log, before which mistakes are inserted.
MEMBERS_EXPIRE = '            database.execute("REPLACE INTO members VALUES (?, ?)", [member, now])\n'
APPENDED = "            return self._view(database, after)\n\n    def read"
READ = '            database.execute("BEGIN")  #'
#: `ordered_storage` prevents these, so they are made in full_state/, which implements `StateStore` itself.
IN_A_FULL_STATE = {
    "batches that reach the disk in any order",
    "an install that overwrites the old content in place",
    "keys sorted as text",
    "long keys stored by their prefix only",
}
#: By mistake: the kind of plugin, what is changed in the one that `trimaran plugin new` writes, and the test.
MISTAKES: dict[str, tuple[str, dict[str, str], str]] = {
    "entries that are not synced": ("storage", NOT_SYNCED, "test_appended_entries_survive_a_power_cut"),
    "a reset that is not synced": ("storage", NOT_SYNCED, "test_a_reset_survives_a_power_cut"),
    "batches that reach the disk in any order": (
        "storage",
        NOT_SYNCED,
        "test_power_cut_leaves_a_prefix_of_the_batches",
    ),
    "an install that overwrites the old content in place": (
        "storage",
        {
            "                fsync_file(fd)\n                os.rename(fresh, self.path)\n": (
                "                os.pwrite(self._fd or 0, fresh.read_bytes(), 0)\n"
            )
        },
        "test_an_install_survives_a_power_cut",
    ),
    "keys sorted as text": (
        "storage",
        {
            "return sorted(self._pairs.get(bucket, {}).items())": "return sorted(self._pairs.get(bucket, {}).items(), "
            'key=lambda pair: pair[0].decode("utf-8", "replace"))'
        },
        "test_keys_of_any_length_are_kept_in_order",
    ),
    "long keys stored by their prefix only": (
        "storage",
        {
            "return self._pairs.get(bucket, {}).get(key)": "return next((value for known, value in "
            "sorted(self._pairs.get(bucket, {}).items()) if known[:1000] == key[:1000]), None)"
        },
        "test_keys_of_any_length_are_kept_in_order",
    ),
    "a log that works only on the thread that opened it": (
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
    "a member ID stored as a signed integer": (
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
    "messages delivered as mutable buffers": (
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
        "test_event_loop_is_not_blocked",
    ),
    "a request that blocks the loop": (
        "frontend",
        {
            "import socket\nfrom collections": "import socket\nimport time\nfrom collections",
            "        word, _, rest = line": "        time.sleep(0.06)\n        word, _, rest = line",
        },
        "test_event_loop_is_not_blocked",
    ),
    "a slow token lookup": (
        "auth",
        {
            "import hashlib\nimport tomllib\n": "import hashlib\nimport time\nimport tomllib\n",
            "        user = self._users.get(digest)\n": "        time.sleep(0.06)\n        user = self._users.get(digest)\n",
        },
        "test_resolving_a_token_does_not_block",
    ),
    "batches that are not synced": (
        "order",
        {"synchronous = FULL": "synchronous = OFF"},
        "test_appended_entries_survive_a_power_cut",
    ),
    "a repeated batch that is added again": (
        "order",
        {"mark UNIQUE": "mark", "[mark]).fetchone():": "[-1]).fetchone():"},
        "test_a_repeated_batch_is_added_once",
    ),
    "a late attempt that is treated as a new one": (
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
        {'"PRAGMA data_version"': '"SELECT max(id) FROM messages"'},
        "test_an_append_wakes_a_waiting_member",
    ),
    "a frontend that does not report disconnected clients": (
        "frontend",
        {"self.on_cancel()\n": "pass\n"},
        "test_client_disconnect_cancels_the_call",
    ),
    "a frontend without a high-water mark": (
        "frontend",
        {"return len(self._unsent) < HIGH_WATER_BYTES": "return True"},
        "test_slow_client_causes_backpressure",
    ),
    "tokens that resolve to the wrong user": (
        "auth",
        {"user = self._users.get(digest)": 'user = self._users.get(digest, "root")'},
        "test_malformed_token_resolves_to_none",
    ),
    "options that are not validated": (
        "auth",
        {"self._users = read_users(options.options.file)": "self._users = {}"},
        "test_invalid_options_are_refused_at_startup",
    ),
    "reordered messages": (
        "transport",
        links("Reorders"),
        "test_messages_arrive_whole_and_in_order_both_ways",
    ),
    "messages that never arrive": (
        "transport",
        links("DropsTheLast"),
        "test_an_orderly_close_comes_after_all_messages",
    ),
    "a proof that is valid for any member": (
        "transport",
        {'this machine", self._options.message_bytes_max': 'here", 1000, proved=frozenset({1})'},
        "test_authenticated_identity_names_the_peer",
    ),
    "a peer accepted as a member without proof": (
        "transport",
        {'this machine", self._options.message_bytes_max': 'here", 1000, proved=frozenset({2})'},
        "test_removed_member_is_not_authenticated",
    ),
    "no limit on message size": (
        "transport",
        {"StreamLink(stream, url, self._options.message_bytes_max)": "StreamLink(stream, url, 1 << 30)"},
        "test_a_sender_refuses_a_message_above_the_limit",
    ),
    "a socket leaked by a failed dial": (
        "transport",
        {
            "await link.aclose()\n                raise\n": "self._sockets.append(stream.socket)\n                raise\n"
        },
        "test_a_failed_dial_leaves_no_socket_open",
    ),
    "a socket file left behind by a killed process": (
        "transport",
        {
            "self._sockets.append(bind_file(path_in(url), 256))": "bound = socket.socket(socket.AF_UNIX)\n"
            "            self._sockets.append(bound)\n            bound.bind(path_in(url))\n            bound.listen(256)\n"
            "            bound.setblocking(False)"
        },
        "test_killed_member_can_rebind_its_address",
    ),
}


def run(suite: Any, test: str, folder: Path) -> None:
    """Frontends have no files."""
    function = getattr(suite, test)
    function(*[folder] * len(inspect.signature(function).parameters))


#: These need their own server.
ON_A_SERVER = {
    "a server that keeps running the last statement of a killed process": (
        "test_unfinished_write_of_a_killed_process_does_not_appear_later"
    ),
    "a store on a server that two processes can open": "test_store_on_a_server_locks_out_a_second_process",
}
