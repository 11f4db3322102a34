"""Long-running commands: watches, locks, elections, leases, mirrors. A signal or a closed output ends them cleanly."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.apps.cli.ctl import WITHIN_S, etcdctl, lines, process, trimaran
from tests.servers import Server, etcd, running
from tests.servers import trimaran as trimaran_server

pytestmark = pytest.mark.long

PIPE = subprocess.PIPE


@pytest.fixture(scope="module", params=[etcd, trimaran_server], ids=["etcd", "trimaran"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(request.param(tmp_path_factory.mktemp("ctl") / "server")) as started:
        yield started


def do(server: Server, *words: str) -> str:
    outcome = trimaran(server, *words)
    assert outcome.code == 0, outcome.err
    return outcome.out


def history(server: Server, key: str) -> int:
    """Put a key twice and delete it; return the revision of the first put."""
    first = json.loads(do(server, "put", key, "1", "-w", "json"))["header"]["revision"]
    do(server, "put", key, "2")
    do(server, "del", key)
    return int(first)


def ended(started: subprocess.Popen[str]) -> tuple[int, str]:
    _, err = started.communicate(timeout=WITHIN_S)
    assert "Traceback" not in err
    return started.returncode, err


def etcdctl_lines(server: Server, count: int, *words: str) -> list[str]:
    started = subprocess.Popen(["etcdctl", "--endpoints", server.url, *words], env={"ETCDCTL_API": "3", "PATH": "/usr/bin"},
                               stdout=PIPE, text=True)  # fmt: skip
    try:
        return lines(started, count)
    finally:
        started.kill()
        started.communicate()


@pytest.mark.parametrize(
    ("form", "count"),
    [((), 9), (("--prev-kv",), 13), (("-w", "fields"), 25), (("-w", "json", "--prev-kv"), 1), (("--hex",), 9)],
)
def test_watch_of_history_prints_what_etcdctl_prints(server: Server, form: tuple[str, ...], count: int) -> None:
    name = "watched" + "".join(form)
    revision = history(server, name)
    words = ("watch", name, f"--rev={revision}", *form)
    expected = etcdctl_lines(server, count, *words)
    with process(server, *words) as started:
        found = lines(started, count)
    if form == ("--hex",):  # etcdctl 3.4 also prints PUT in hex
        assert found[1].startswith("\\x77")
    assert found == expected


def test_watch_exits_cleanly_on_ctrl_c(server: Server) -> None:
    do(server, "put", "c", "1")
    revision = json.loads(do(server, "get", "c", "-w", "json"))["kvs"][0]["mod_revision"]
    with process(server, "watch", "c", "--rev", str(revision)) as started:
        assert lines(started, 3) == ["PUT", "c", "1"]
        started.send_signal(signal.SIGINT)
        assert ended(started) == (130, "")


def test_watch_exits_when_its_output_pipe_closes(server: Server) -> None:
    revision = history(server, "piped")
    with process(server, "watch", "piped", "--rev", str(revision)) as started:
        lines(started, 9)
        assert started.stdout is not None
        started.stdout.close()
        do(server, "put", "piped", "unread")
        assert started.wait(WITHIN_S) == 141
        assert started.stderr is not None
        assert started.stderr.read() == ""


def test_get_exits_when_its_output_pipe_closes(server: Server) -> None:
    do(server, "put", "large", "v" * 300_000)
    with process(server, "get", "large") as started:
        assert started.stdout is not None
        started.stdout.close()
        assert started.wait(WITHIN_S) == 141


def test_watch_runs_a_program_for_each_event(server: Server) -> None:
    revision = history(server, "ran")
    told = 'echo "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"'
    with process(server, "watch", "ran", "--rev", str(revision), "--", "sh", "-c", told) as started:
        found = [line for line in lines(started, 12) if line.startswith('"')]
    assert found == ['"PUT" "ran" "1"', '"PUT" "ran" "2"', '"DELETE" "ran" ""']


def test_watch_of_a_compacted_revision_reports_it_and_exits(server: Server) -> None:
    revision = history(server, "old")
    do(server, "compaction", str(revision + 2))
    outcome = trimaran(server, "watch", "old", "--rev", str(revision))
    expected = etcdctl(server, "watch", "old", "--rev", str(revision))
    assert outcome == expected
    assert outcome.code == 5


def test_interactive_watch_reads_commands_from_stdin(server: Server) -> None:
    revision = history(server, "typed")
    with process(server, "watch", "-i", stdin=PIPE) as started:
        assert started.stdin is not None
        started.stdin.write(f"nonsense\nwatch typed --rev {revision}\n")
        started.stdin.flush()
        assert lines(started, 3) == ["PUT", "typed", "1"]
        lines(started, 6)
        started.stdin.write(f"watch other --rev {revision}\nprogress\n")
        started.stdin.flush()
        do(server, "put", "other", "3")
        line = ""
        while line != "3":
            (line,) = lines(started, 1)
            assert line
        _, err = started.communicate(timeout=WITHIN_S)
    assert "Invalid command nonsense (only support watch)" in err
    assert started.returncode == 3


def test_lock_is_held_until_ctrl_c_and_then_released(server: Server) -> None:
    with process(server, "lock", "held") as started:
        key = lines(started, 2)[0]
        assert key.startswith("held/")
        assert do(server, "get", key).endswith(f":{started.pid}\n")
        with process(server, "lock", "held") as second:
            started.send_signal(signal.SIGINT)
            assert ended(started) == (0, "")
            assert lines(second, 1)[0].startswith("held/")
            second.send_signal(signal.SIGTERM)
            assert ended(second) == (0, "")
    assert do(server, "get", "--prefix", "held/") == ""
    assert do(server, "lease", "list") == "found 0 leases\n"


def test_interrupted_wait_for_a_lock_leaves_no_key(server: Server) -> None:
    with process(server, "lock", "busy") as holder:
        mine = lines(holder, 2)[0]
        with process(server, "lock", "busy") as waiting:
            while len(do(server, "get", "--prefix", "busy/", "--keys-only").split()) < 2:
                assert waiting.poll() is None
            waiting.send_signal(signal.SIGINT)
            assert ended(waiting) == (1, "Error: context canceled\n")
        assert do(server, "get", "--prefix", "busy/", "--keys-only").split() == [mine]


def test_lock_runs_a_program_and_returns_its_exit_code(server: Server) -> None:
    script = 'test -n "$ETCD_LOCK_REV" && echo "$ETCD_LOCK_KEY" | cut -d/ -f1; exit 3'
    with process(server, "lock", "ran", "--", "sh", "-c", script) as started:
        assert lines(started, 1) == ["ran"]
        assert ended(started) == (3, "Error: exit status 3\n")
    assert do(server, "get", "--prefix", "ran/") == ""
    with process(server, "lock", "ran", "/nowhere/at/all") as started:
        code, err = ended(started)
        assert (code, "nowhere" in err) == (1, True)


def test_lock_whose_key_is_deleted_is_lost(server: Server) -> None:
    with process(server, "lock", "lost") as started:
        key = lines(started, 2)[0]
        do(server, "del", key)
        assert ended(started) == (1, "Error: session expired\n")


def test_election_is_won_observed_and_resigned(server: Server) -> None:
    with process(server, "elect", "seat", "me") as leader:
        key, value = lines(leader, 2)
        assert value == "me"
        with process(server, "elect", "-l", "seat") as observer:
            assert lines(observer, 2) == [key, "me"]
            with process(server, "elect", "seat", "you") as next_one:
                leader.send_signal(signal.SIGINT)
                assert ended(leader) == (0, "")
                assert lines(next_one, 2)[1] == "you"
                assert lines(observer, 2)[1] == "you"
                next_one.send_signal(signal.SIGINT)
                assert ended(next_one) == (0, "")
            observer.send_signal(signal.SIGINT)
            assert ended(observer) == (0, "")
    assert do(server, "get", "--prefix", "seat/") == ""


def test_lease_is_kept_alive_until_it_is_revoked(server: Server) -> None:
    # The TTL is long enough to start a process on a busy machine; the next renewal, a third of it later, sees the end.
    lease = do(server, "lease", "grant", "15").split()[1]
    with process(server, "lease", "keep-alive", lease) as started:
        assert lines(started, 1) == [f"lease {lease} keepalived with TTL(15)"]
        do(server, "lease", "revoke", lease)
        assert lines(started, 1) == [f"lease {lease} expired or revoked."]
        assert ended(started) == (0, "")


def test_lease_is_shown_in_each_output_format(server: Server) -> None:
    # A lease left by an earlier test could expire between two compared commands, and change the revision.
    for left in do(server, "lease", "list").splitlines()[1:]:
        trimaran(server, "lease", "revoke", left)
    lease = do(server, "lease", "grant", "100").split()[1]
    do(server, "put", "leased", "v", f"--lease={lease}")
    told = do(server, "lease", "timetolive", lease, "--keys")
    assert told.startswith(f"lease {lease} granted with TTL(100s), remaining(")
    assert told.endswith("s), attached keys([leased])\n")
    for form in ("json", "fields"):
        for words in (("lease", "keep-alive", "--once", lease), ("lease", "list"), ("get", "leased")):
            assert do(server, *words, "-w", form) == etcdctl(server, *words, "-w", form).out
    assert f"| {lease} |" in do(server, "lease", "list", "-w", "table")
    assert do(server, "lease", "revoke", lease) == f"lease {lease} revoked\n"
    assert do(server, "get", "leased") == ""


def test_mirror_copies_keys_and_later_changes(server: Server, tmp_path: Path) -> None:
    do(server, "put", "m/before", "1")
    with running(trimaran_server(tmp_path / "target")) as target:
        words = ("make-mirror", "--prefix", "m/", "--dest-prefix", "copy/", target.url)
        with process(server, *words) as mirror, process(target, "watch", "--prefix", "copy/", "--rev", "1") as watch:
            assert lines(watch, 3) == ["PUT", "copy/before", "1"]
            do(server, "put", "m/after", "2")
            assert lines(watch, 3) == ["PUT", "copy/after", "2"]
            mirror.send_signal(signal.SIGINT)
            assert ended(mirror) == (130, "")


def test_short_perf_check_prints_a_verdict_and_cleans_up(server: Server) -> None:
    outcome = trimaran(server, "check", "perf", "--duration", "2s", "--auto-compact", "--auto-defrag")
    # The result depends on the machine's speed; the test only checks that there is one.
    assert outcome.code in (0, 1)
    assert "writes/s" in outcome.out
    assert "Compacted with revision" in outcome.out
    assert f'Defragmented "{server.url}"' in outcome.out
    assert outcome.out.splitlines()[-1] == ("PASS" if outcome.code == 0 else "FAIL")
    assert do(server, "get", "--prefix", "/etcdctl-check-perf/") == ""


def test_perf_check_does_not_touch_existing_keys(server: Server) -> None:
    do(server, "put", "mine/k", "v")
    outcome = trimaran(server, "check", "perf", "--prefix", "mine/")
    assert outcome.code == 3
    assert "has keys" in outcome.err
    assert do(server, "get", "mine/k", "--print-value-only") == "v\n"
