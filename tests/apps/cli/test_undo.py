"""`trimaran get --at`, `history` and `revert`, against etcd and trimaran."""

import doctest
import errno
import json
import os
import pty
import re
import shlex
import signal
import sys
import time
from contextlib import suppress
from subprocess import DEVNULL, Popen

import pytest

from tests.apps.cli.ctl import lines, process, trimaran
from tests.build import PYTHONPATH
from tests.doc_examples import shown
from tests.lib.support.wrong_clock import member_with_setback
from tests.servers import ETCD, REPOSITORY, etcd, running
from tests.servers import trimaran as trimaran_server
from tests.system.cluster.harness import wait_for
from trimaran import Put, connect_blocking
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.failures import ConnectionLost
from trimaran_client.undo.spool import Spool
from trimaran_client.undo.writer import Writer

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:Z|[+-]\d\d:\d\d)"


@pytest.fixture(params=[ETCD, "trimaran"])
def server(request, tmp_path):
    with running((etcd if request.param == "etcd" else trimaran_server)(tmp_path / "server")) as started:
        yield started


@pytest.fixture
def member(tmp_path):
    with running(trimaran_server(tmp_path / "member")) as started:
        yield started


def ok(server, *words):
    done = trimaran(server, *words)
    assert done.code == 0, done.err
    return done.out


def delete_many(server, count, value=b"v"):
    """Returns the revision before the delete."""
    with connect_blocking(server.url) as client:
        for start in range(0, count, 100):
            puts = [Put(f"/app/{n:04}", value) for n in range(start, min(count, start + 100))]
            good = client.txn(success=puts).revision
        client.delete_prefix("/app/")
    return str(good)


def count(server):
    with connect_blocking(server.url) as client:
        return client.get_prefix("/app/", count_only=True).count


def test_the_examples_of_the_manual_are_accurate(member):
    for command, output in shown("undo.md"):
        said = "".join(ok(member, *shlex.split(each)[1:]) for each in command.split("&&"))
        assert re.sub(TIME, "T", said).splitlines() == [re.sub(TIME, "T", line) for line in output]
    (block,) = re.findall(r"```pycon\n(.*?)```", (REPOSITORY / "docs/undo.md").read_text(), re.DOTALL)
    with connect_blocking(member.url) as client:
        test = doctest.DocTestParser().get_doctest(block, {"client": client}, "undo.md", None, 0)
        assert doctest.DocTestRunner().run(test).failed == 0


def test_the_time_that_history_shows_undoes_the_mistake(server):
    ok(server, "put", "k", "good")
    second = int(time.time())
    wait_for("the next second", lambda: time.time() >= second + 1)
    ok(server, "put", "k", "bad")
    when = ok(server, "history", "k").splitlines()[1].split()[1]
    if server.kind == "etcd":
        assert when == "-"
        for words in (("get", "k", "--at"), ("history", "k", "--since"), ("revert", "k", "--to")):
            done = trimaran(server, *words, "1m")
            assert (done.code, "does not record the times" in done.err, "use a revision" in done.err) == (1, True, True)
        return
    assert ok(server, "get", "k", "--at", when) == "k\ngood\n"
    assert ok(server, "get", "k", "--at", "1h") == ""
    assert json.loads(ok(server, "history", "k", "--since", when, "-w", "json")) == {
        "revision": 3,
        "time": when,
        "events": [{"type": "put", "key": "k"}],
    }
    assert "overwrite  k = good" in ok(server, "revert", "k", "--to", when, "-y")
    assert ok(server, "get", "k") == "k\ngood\n"
    assert "Nothing to change." in ok(server, "revert", "k", "--to", when)


def test_control_characters_and_binary_keys_are_escaped(server):
    with connect_blocking(server.url) as client:
        client.put(b"/\x1b[2J\xff", "\x1b]0;title\x07\n\u202e".encode() + "é".encode() * 100)
        client.txn(success=[Put(b"/a\n1", b""), Put(b"/a\n2", b"")])
        client.delete_prefix("/")
    said = ok(server, "history", "/", "--prefix") + ok(server, "revert", "/", "--prefix", "--to-rev", "3", "--dry-run")
    assert all(line.isprintable() for line in said.split("\n"))
    assert r'create "/\x1b[2J\xff" = "\x1b]0;title\a\n\u202eéé' in said
    assert r'create 2 keys that begin with "/a\n"' in said
    assert r'restore    "/a\n2" = ""' in said


def test_nothing_is_written_without_confirmation(member):
    words = ("revert", "/app/", "--prefix", "--to-rev", delete_many(member, 45))
    refused = trimaran(member, *words, stdin="y\n")
    assert (refused.code, refused.out.count("  restore "), "--dry-run lists all" in refused.out) == (1, 20, True)
    assert "Next: add --yes" in refused.err
    assert ok(member, *words, "--dry-run", "--yes").count("  restore ") == 45
    assert count(member) == 0


@pytest.mark.long
@pytest.mark.parametrize(("typed", "code", "keys"), [(b"\n", 1, 1), (b"\x04", 1, 1), (None, 130, 1), (b"y\n", 1, 3)])
def test_a_terminal_is_asked_and_changes_meanwhile_are_kept(member, typed, code, keys):
    keyboard, terminal = pty.openpty()
    with process(member, "revert", "/app/", "--prefix", "--to-rev", delete_many(member, 3), stdin=terminal) as asking:
        assert lines(asking, 5)[-1] == "3 keys to restore, 0 to overwrite, 0 to delete."
        ok(member, "put", "/app/0001", "theirs")
        asking.send_signal(signal.SIGINT) if typed is None else os.write(keyboard, typed)
        out, err = asking.communicate(timeout=60)
    os.close(keyboard)
    os.close(terminal)
    assert (asking.returncode, count(member)) == (code, keys), err
    assert ok(member, "get", "/app/0001", "--print-value-only") == "theirs\n"
    assert ("Skipped /app/0001: it changed after the preview.\nReverted 2 of 3 keys." in out) == (keys == 3)


def test_a_terminal_shows_the_progress(member):
    words = ("--endpoints", member.url, "revert", "/app/", "--prefix", "--to-rev", delete_many(member, 300), "--yes")
    screen, terminal = pty.openpty()
    variables, drawn = {"PYTHONPATH": PYTHONPATH, "TERM": "xterm"}, b""
    with Popen([sys.executable, "-m", "trimaran", *words], env=variables, stdout=DEVNULL, stderr=terminal) as reverting:
        os.close(terminal)
        with suppress(OSError):  # how Linux reports that the process has closed the terminal
            while data := os.read(screen, 4096):
                drawn += data
    os.close(screen)
    assert reverting.returncode == 0, drawn
    assert re.search(rb"keys compared[^\r\n]* 300 .*keys written[^\r\n]* 300 ", drawn, re.DOTALL), drawn


def test_an_interrupted_revert_names_the_revision_that_finishes_it(member, monkeypatch):
    good = delete_many(member, 3000)
    write = Writer.write

    async def write_then_interrupt(self, steps):
        await write(self, steps)
        signal.raise_signal(signal.SIGTERM)

    with monkeypatch.context() as patch:
        patch.setattr(Writer, "write", write_then_interrupt)
        done = trimaran(member, "revert", "/app/", "--prefix", "--to-rev", good, "--yes")
    assert done.code == 5
    assert re.search(r"Reverted [\d,]+ of 3,000 keys", done.out)
    assert f"to finish, run the command again with --to-rev {good} --seen-rev {int(good) + 1}" in done.err
    assert 0 < count(member) < 3000
    ok(member, "revert", "/app/", "--prefix", "--to-rev", good, "--yes")
    assert count(member) == 3000


@pytest.mark.parametrize(
    "ending", [SystemExit(137), ConnectionLost("member", "lost")], ids=["no error message", "lost response"]
)
def test_the_flags_printed_before_the_writes_finish_a_revert_and_keep_newer_writes(member, monkeypatch, ending):
    words, txn = ("revert", "/app/", "--prefix", "--yes"), RemoteBackend.txn
    done = trimaran(member, *words, "--to-rev", delete_many(member, 300), "--dry-run")
    flags = "--to-rev 4 --seen-rev 5"
    assert flags in done.err

    async def write_then_end(self, request):
        await txn(self, request)
        raise ending

    for n, given in enumerate(["--to-rev 4", flags]):
        with monkeypatch.context() as patch:
            patch.setattr(RemoteBackend, "txn", write_then_end)
            assert flags in trimaran(member, *words, *given.split()).err.splitlines()[0]
        ok(member, "put", f"/app/000{n}", "theirs")
        ok(member, "put", f"/app/new{n}", "theirs")
        ok(member, "del", f"/app/001{n}")
    done = trimaran(member, *words, *flags.split())
    assert (done.code, "skipped 6 keys" in done.err, "Reverted 44 keys." in done.out) == (1, True, True)
    assert (count(member), ok(member, "get", "/app/", "--prefix").count("theirs")) == (300, 4)


def test_an_ambiguous_time_is_refused_with_the_candidates():
    with member_with_setback() as member:
        for words in (("get", "k", "--at"), ("history", "k", "--since"), ("revert", "k", "--to")):
            done = trimaran(member, *words, "90m")
            assert (done.code, done.out) == (1, "")
            assert re.search("Error: that time is ambiguous.* revisions 2 to 4.*\nNext: use a revision", done.err), (
                done.err
            )


def test_ended_leases_are_reported(member):
    lease = ok(member, "lease", "grant", "600").split()[1]
    ok(member, "put", "/app/a", "v", "--lease", lease)
    ok(member, "lease", "revoke", lease)
    said = ok(member, "revert", "/app/a", "--to-rev", "2", "--yes")
    assert "1 key had a lease that has ended, and will be skipped. --without-lease" in said
    assert count(member) == 0
    assert "never expire" in ok(member, "revert", "/app/a", "--to-rev", "2", "--yes", "--without-lease")
    assert count(member) == 1


def test_locks_are_reported_and_left_alone(member):
    lease = ok(member, "lease", "grant", "600").split()[1]
    ok(member, "put", f"/app/report/{int(lease, 16):x}", "", "--lease", lease)
    said = ok(member, "revert", "/app/", "--prefix", "--to-rev", "1", "--yes")
    assert re.search(r"skip +/app/report/\w+  \(a lock or claim\)(?s:.*)1 key of locks or claims will be skipped", said)
    assert count(member) == 1


def test_compacted_history_names_the_oldest_point_and_the_backups(server):
    good = delete_many(server, 3)
    ok(server, "compaction", "3")
    commands = [("get", "--rev", good), ("history", "--rev", good), ("revert", "--to-rev", good)]
    if server.kind == "trimaran":
        commands += [("get", "--at", "1h"), ("history", "--since", "1h"), ("revert", "--to", "1h")]
    oldest = "revision is 3" if server.kind == "etcd" else f"time is {TIME}, and the oldest revision is 3"
    for words in commands:
        done = trimaran(server, *words, "/app/", "--prefix")
        assert done.code == 1
        assert re.search(f"the oldest available {oldest}.*docs/backup.md.*revert --from", done.err, re.DOTALL), done.err
    assert "before revision 3 has been compacted" in trimaran(server, "history", "/app/", "--prefix").err


def test_revert_finishes_although_its_writes_drop_the_history_that_it_restores(tmp_path):
    with running(trimaran_server(tmp_path, "--quota-backend-bytes", "4000000")) as member:
        good = delete_many(member, 300, bytes(8000))
        assert trimaran(member, "revert", "/app/", "--prefix", "--to-rev", good, "--yes").code == 0
        assert count(member) == 300


def test_a_full_store_stops_the_revert_with_a_warning_not_to_compact(tmp_path):
    flags = ("--quota-backend-bytes", "4000000", "--auto-compact-when-full=false")
    with running(trimaran_server(tmp_path, *flags)) as member:
        good = delete_many(member, 300, bytes(8000))
        done = trimaran(member, "revert", "/app/", "--prefix", "--to-rev", good, "--yes")
        assert (done.code, "database space exceeded" in done.err) == (1, True)
        assert f"Reverted {count(member)} of 300 keys" in done.out
        assert re.search(f"do not compact beyond revision {good}.*--to-rev {good}", done.err)


def test_a_full_temporary_directory_is_reported_before_any_write(member, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(Spool, "append", fail)
    done = trimaran(member, "revert", "/app/", "--prefix", "--to-rev", delete_many(member, 3), "--yes")
    assert (done.code, "set TMPDIR" in done.err, count(member)) == (1, True, 0)


def test_a_revert_has_the_permissions_of_its_caller(server):
    good = delete_many(server, 3)
    for user, access in (("root", ""), ("writer", "readwrite"), ("reader", "read")):
        ok(server, "user", "add", f"{user}:secret")
        ok(server, "role", "add", user)
        ok(server, "user", "grant-role", user, user)
        if access:
            ok(server, "role", "grant-permission", user, access, "/app/", "--prefix")
    ok(server, "auth", "enable")
    words = ("revert", "/app/", "--prefix", "--to-rev", good, "--yes", "--user")
    assert "delete 3 keys" in ok(server, "history", "/app/", "--prefix", "--user", "reader:secret")
    assert "permission denied" in trimaran(server, "history", "/", "--prefix", "--user", "reader:secret").err
    denied = trimaran(server, *words, "reader:secret")
    assert (denied.code, "permission denied" in denied.err, "Reverted 0 of 3 keys." in denied.out) == (1, True, True)
    ok(server, "role", "grant-permission", "reader", "write", "/app/0001", "--user", "root:secret")
    partly = trimaran(server, *words, "reader:secret")
    assert partly.code == 1
    assert "Skipped /app/0002: etcdserver: permission denied\nReverted 1 of 3 keys." in partly.out
    assert "Reverted 2 keys." in ok(server, *words, "writer:secret")


def test_a_policy_decides_and_the_audit_log_records_the_writes(tmp_path):
    policy, audit = tmp_path / "policy.toml", tmp_path / "audit.log"
    policy.write_text('[roles.all]\nanonymous = true\nallow = [{ prefix = "/app/", access = "readwrite" }]\n')
    flags = ("--authorization", "policy", "--plugin-option", f"authorizer.policy.file={policy}")
    flags += ("--observers", "audit", "--plugin-option", f"observer.audit.file={audit}")
    with running(trimaran_server(tmp_path, *flags)) as member:
        good = delete_many(member, 2)
        assert trimaran(member, "revert", "/", "--prefix", "--to-rev", good, "--yes").code == 1
        assert "made at" in ok(member, "revert", "/app/", "--prefix", "--to-rev", good, "--yes")
    last = json.loads(audit.read_text().splitlines()[-1])
    assert (last["revision"], last["changes"]) == (4, [{"op": "put", "key": f"/app/000{n}"} for n in range(2)])


def test_invalid_arguments_are_reported(member):
    for command, message in {
        "revert k": "needs --to TIME or --to-rev N",
        "revert k --to 1m --to-rev 1": "choose one",
        "revert k --to 5": "add a unit",
        "revert k --to-rev 0": "not in the range",
        "revert k --to-rev 9": "future revision",
        "revert k --to-rev 1 --seen-rev 9": "future revision",
        "revert k --to 2999-01-01": "is in the future",
        "revert '' --to-rev 1": "the key is empty",
        "revert a b --to-rev 1": "needs one argument",
        "revert k --to-rev 1 -w json": "not supported",
        "revert k --to-rev 1 --encryption-key-file f": "only for `--from`",
        "revert k --from ''": "is empty",
        "history": "needs one argument",
        "history k --since 1m --rev 1": "choose one",
        "get k --at 1m --rev 1": "choose one",
        "get k --at noon": "not a valid time",
    }.items():
        done = trimaran(member, *shlex.split(command))
        assert (bool(done.code), message in done.err) == (True, True), (command, done.err)
    assert "not supported in a transaction" in trimaran(member, "txn", stdin="\nget k --at 1m\n\n\n").err
