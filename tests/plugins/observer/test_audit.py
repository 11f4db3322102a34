"""The `audit` observer: its records, and its file under rotation and failures."""

import base64
import errno
import json
import os
import subprocess
from collections import Counter
from unittest.mock import Mock
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from click.testing import CliRunner
from hypothesis import example, given
from hypothesis import strategies as st

import trimaran
from tests.plugins.context import PUT, Context, putting, user
from tests.servers import require_tool
from tests.system.cluster.harness import wait_for
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.hooks.loader import PluginError
from trimaran.hooks.policy import Action, Change, Event, Outcome, Put, Request, Verb
from trimaran_audit import logfile, trimaran_observer
from trimaran_audit.records import LEASE_KEYS_MAX, Lines
from trimaran_cli import main
from trimaran_client.blocking.waiting import call_in


def format_events(events, *, values):
    return "".join(map(Lines(values=values, denials_per_second=1).of, events)).encode("ascii")


def event(key=b"k", revision=0):
    return Event(1_800_000_000.0625, putting(key), Outcome.OK, revision)


def records(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def ready(node):
    try:
        urlopen(node.client_urls[0] + "/readyz", timeout=30).close()
    except HTTPError as error:
        error.close()
        return False
    return True


def revisions(path):
    return [record["revision"] for record in records(path)]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "audit.log"


def test_the_record_of_a_put():
    assert json.loads(format_events([event(revision=7)._replace(plugin="policy", reason="role a")], values=False)) == {
        "time": "2027-01-15T08:00:00.062500Z",
        "user": "alice",
        "auth": "token",
        "address": "192.0.2.1:5000",
        "rpc": PUT,
        "keys": [{"verb": "write", "key": "k"}],
        "outcome": "ok",
        "revision": 7,
        "plugin": "policy",
        "reason": "role a",
    }


def bytes_of(entry, name):
    return entry[name].encode() if name in entry else base64.b64decode(entry[f"{name}_base64"])


@given(st.binary(min_size=1), st.text())
@example(b'"}]}\n{"user":"root', '\n\r\x1b\x7f\u2028"\ud800')
@example(b"\\xff\xff", "")
def test_any_bytes_and_text_give_one_line_and_can_be_recovered(data, text):
    request = putting(data, value=data, principal=user(text), via=text)._replace(details={"name": text})
    line = format_events([Event(0, request, Outcome.DENIED, 0, text, text, text)], values=True).decode("ascii")
    assert line.endswith("\n")
    assert line[:-1].isprintable()
    record = json.loads(line)
    assert bytes_of(record["keys"][0], "key") == bytes_of(record["values"][0], "value") == data
    assert record["user"] == record["details"]["name"] == record.get("error", "") == text


def audited(path, settings=(), **options):
    def no_secrets(request):
        return next((f"{put.value} is not allowed" for put in request.puts if put.key == b"bad"), None)

    options = {"observer.audit": {"file": path, **options}}
    return trimaran.open_node_blocking(
        storage="memory", admission=[no_secrets], observers=["audit"], plugin_options=options, **dict(settings)
    )


@pytest.mark.parametrize("everything", [False, True])
def test_reads_and_values_are_recorded_only_on_request_and_passwords_never(path, everything):
    with audited(path, reads=everything, values=everything) as node:
        node.put("k", b"secret-1")
        node.get("k")
        with pytest.raises(ApiError, match="secret-2"):
            node.put("bad", b"secret-2")
        node.delete_prefix("k")
        node.auth.user_add("bob", "hunter2")
    found = records(path)
    assert [(record["rpc"].rpartition("/")[2], record["outcome"]) for record in found] == [
        ("Put", "ok"),
        *[("Range", "ok")] * everything,
        ("Put", "rejected"),
        ("DeleteRange", "ok"),
        ("UserAdd", "ok"),
    ]
    assert found[-2]["keys"] == [{"verb": "write", "key": "k", "range_end": "l"}]
    assert found[-1]["details"]["name"] == "bob"
    text = path.read_text()
    assert ("secret-1" in text, "secret-2" in text, "hunter2" in text) == (everything, everything, False)
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(("count", "size", "listed"), [(LEASE_KEYS_MAX + 20, 10, LEASE_KEYS_MAX), (5, 6000, 2)])
def test_the_keys_of_a_revoked_lease_are_limited(path, count, size, listed):
    with audited(path) as node:
        lease = node.lease_grant(600).id
        for number in range(count):
            node.put(str(number).zfill(size), b"", lease=lease)
        node.lease_revoke(lease)
    record = records(path)[-1]
    assert (len(record["keys"]), record["keys_omitted"]) == (listed, count - listed)


def test_a_transactions_own_keys_are_never_left_out():
    request = putting(*(b"%01000d" % number for number in range(1000)))
    assert len(json.loads(format_events([Event(0, request, Outcome.OK)], values=False))["keys"]) == 1000


@pytest.mark.parametrize("method", ["create", "nocreate", "copytruncate"])
def test_logrotate_loses_no_record(path, tmp_path, method):
    config = tmp_path / "logrotate.conf"
    config.write_text(f"{path} {{\n  rotate 2\n  {method}\n}}\n")
    config.chmod(0o644)
    with Context(trimaran_observer(), file=path) as context:
        context.opened.record([event(revision=1), event(revision=2)])
        subprocess.run([require_tool("logrotate"), "--force", "--state", tmp_path / "state", config], check=True)
        context.opened.record([event(revision=3)])
    assert (revisions(tmp_path / "audit.log.1"), revisions(path)) == ([1, 2], [3])
    assert path.stat().st_mode & 0o777 == 0o600


def no_space(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def fill_up(patch, room):
    """The next write is cut short after `room` bytes, and the one after it fails."""
    write = os.write

    def short_write(fd, data):
        patch.setattr(logfile.os, "write", no_space)
        return write(fd, data[:room])

    patch.setattr(logfile.os, "write", short_write)


@pytest.mark.parametrize("room", [10, len(format_events([event()], values=False)) + 10, None])
def test_a_failed_batch_is_neither_torn_nor_repeated(path, room):
    batch = [event(revision=2), event(revision=3)]
    with Context(trimaran_observer(), file=path, on_failure="refuse") as context:
        assert context.opened.required
        context.opened.record([event(revision=1)])
        with pytest.MonkeyPatch.context() as patch:
            if room is None:
                patch.setattr(logfile, "fsync_data", no_space)
            else:
                fill_up(patch, room)
            with pytest.raises(OSError, match="No space"):
                context.opened.record(batch)
        assert revisions(path) == [1]
        context.opened.record(batch)
    assert revisions(path) == [1, 2, 3]


def test_by_default_responses_wait_for_one_sync_of_their_whole_batch(path, monkeypatch):
    monkeypatch.setattr(logfile, "fsync_data", sync := Mock())
    with Context(trimaran_observer(), file=path) as context:
        assert context.opened.before_response
        context.opened.record([event(revision=number) for number in range(100)])
        assert (len(records(path)), sync.call_count) == (100, 1)


def test_a_failure_names_the_option_that_gets_past_it(path, monkeypatch):
    monkeypatch.setattr(logfile, "fsync_data", no_space)
    with Context(trimaran_observer(), file=path) as context, pytest.raises(OSError, match=r"No space.*on_failure=drop"):
        context.opened.record([event()])
    monkeypatch.setattr(logfile, "fsync_dir", no_space)
    with pytest.raises(OSError, match=r"cannot sync its directory.*on_failure=drop"):
        logfile.LogFile(path, durable=True)


def test_a_torn_line_that_cannot_be_removed_does_not_spoil_the_next(path):
    path.write_text('{"time":"from a cra')
    with Context(trimaran_observer(), file=path, on_failure="drop") as context:
        assert not context.opened.required
        context.opened.record([event(revision=1)])
        with pytest.MonkeyPatch.context() as patch:
            fill_up(patch, 10)
            patch.setattr(logfile.os, "ftruncate", no_space)
            with pytest.raises(OSError, match="No space"):
                context.opened.record([event(revision=2)])
        context.opened.record([event(revision=3)])
    assert [json.loads(line)["revision"] for line in path.read_text().splitlines()[1::2]] == [1, 3]


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_a_member_acknowledges_no_write_while_the_disk_is_full_and_then_records_all_that_it_applied(path):
    path.symlink_to("/dev/full")
    with audited(path, settings={"listen_client_urls": "http://127.0.0.1:0"}) as node:
        with pytest.raises(errors.DeadlineExceeded):
            node.using(timeout_s=0.5).put("k", b"v")
        wait_for("the failure shows", lambda: not ready(node))
        with pytest.raises(ApiError, match="cannot record"):
            node.put("k", b"refused")
        assert node.get("k").value == b"v"
        for command in (["endpoint", "health"], ["doctor"]):
            result = CliRunner().invoke(main, [*command, "--endpoints", node.client_urls[0]])
            assert (result.exit_code, "the observer audit cannot record" in result.output) == (1, True)
        path.unlink()
        wait_for("the recovery", lambda: ready(node))
        node.put("k", b"v")
        assert revisions(path) == [2, 3], "on disk before the response"


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_client_avoids_a_member_whose_log_cannot_be_written(tmp_path):
    listening = {"listen_client_urls": "http://127.0.0.1:0"}
    paths = [tmp_path / name / "audit.log" for name in ("full", "healthy")]
    for path in paths:
        path.parent.mkdir()
    paths[0].symlink_to("/dev/full")
    with (
        audited(paths[0], on_failure="refuse", settings=listening) as full,
        audited(paths[1], on_failure="refuse", settings=listening) as healthy,
        trimaran.connect_blocking(full.client_urls) as alone,
        trimaran.connect_blocking([*full.client_urls, *healthy.client_urls]) as both,
    ):
        with pytest.raises(errors.DeadlineExceeded):
            full.using(timeout_s=0.5).put("k", b"v")
        wait_for("the failure shows", lambda: not ready(full))
        with pytest.raises(errors.NotRecording) as refusal:
            alone.put("k", b"refused")
        assert refusal.value.retry_safe
        for _ in range(6):
            both.put("k", b"v")
        assert len(revisions(paths[1])) == 6
        paths[0].unlink()


def test_a_transaction_is_recorded_with_what_it_has_changed(path):
    with audited(path) as node:
        lease = node.lease_grant(60).id
        for n in range(LEASE_KEYS_MAX + 5):
            node.put(f"many/{n:03}", b"")
        node.put("z", b"")
        changing = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"many/", range_end=b"many0"))]
        changing += [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)) for key in (b"absent", b"z")]
        changing += [pb.RequestOp(request_put=pb.PutRequest(key=b"put", lease=lease))]
        skipped = [pb.RequestOp(request_put=pb.PutRequest(key=b"skipped"))]
        inner = pb.TxnRequest(compare=[pb.Compare(key=b"z", version=9)], success=skipped, failure=changing)
        request = pb.TxnRequest(success=[pb.RequestOp(request_txn=inner)]).SerializeToString()
        call_in(node._portal, node._inner.backend.call, "/etcdserverpb.KV/Txn", request)
    granted, *_, record = records(path)
    assert granted["details"] == {"TTL": "60", "ID": str(lease)}
    assert record["changes"][LEASE_KEYS_MAX - 1 :] == [
        {"op": "delete", "key": "many/099"},
        {"op": "delete", "key": "z"},
        {"op": "put", "key": "put"},
    ]
    assert (record["changes_omitted"], record["leases"]) == (5, [str(lease)])


def test_groups_are_recorded():
    request = putting(b"k")._replace(principal=user()._replace(groups=frozenset({"b", 'a"'})))
    assert json.loads(format_events([event()._replace(request=request)], values=False))["groups"] == ['a"', "b"]


def denial(at, name="mallory", keys=(b"k",), outcome=Outcome.DENIED):
    actions, puts = [Action(Verb.WRITE, PUT, key) for key in keys], [Put(key, key) for key in keys]
    return Event(
        at, Request(user()._replace(name=name), PUT, actions, puts, details={"x": repr(keys)}, is_write=True), outcome
    )


@pytest.mark.parametrize("outcome", [Outcome.DENIED, Outcome.REJECTED, Outcome.CANCELLED, Outcome.FAILED])
def test_the_record_of_a_refused_request_is_short(outcome):
    line = format_events(
        [denial(0.0, keys=[b"k" * 10_000] * 128, outcome=outcome).measured(handled=False)], values=True
    )
    record = json.loads(line)
    assert len(line) < 8_000
    assert (record["keys"][0]["truncated"], record["keys_omitted"], record["details_omitted"]) == (True, 120, True)


def test_requests_that_end_before_they_are_authorized_count_as_denials():
    lines, cancelled = (
        Lines(values=False, denials_per_second=1),
        denial(1.0, outcome=Outcome.CANCELLED).measured(handled=False),
    )
    assert sum(lines.of(cancelled) is not None for _ in range(150)) == 100


def test_a_flood_does_not_hide_a_read_that_was_cancelled_after_it_returned_keys():
    lines = Lines(values=False, denials_per_second=1)
    request = Request(user(), "/etcdserverpb.KV/RangeStream", [Action(Verb.READ, "", b"a", b"z")])
    cancelled = Event(1.0, request, Outcome.CANCELLED)
    assert sum(lines.of(cancelled) is not None for _ in range(150)) == 100
    assert lines.of(cancelled.measured(key_count=5_000)) is not None


def test_a_revocation_is_recorded_with_the_keys_that_it_has_deleted():
    request = Request(user(), "/etcdserverpb.Lease/LeaseRevoke", deletes=[], is_write=True)
    revoked = Event(0, request, Outcome.OK).measured(changes=[Change(b"attached meanwhile", True)])
    assert json.loads(format_events([revoked], values=False))["keys"] == [
        {"verb": "write", "key": "attached meanwhile"}
    ]


def test_a_flood_of_denials_is_counted_and_hides_neither_other_callers_nor_writes(path):
    with Context(trimaran_observer(), file=path) as context:
        context.opened.record([denial(1.0)] * 5_000 + [denial(1.0, "eve"), denial(1.0, outcome=Outcome.FAILED)])
        context.opened.record([denial(3.0)] * 5)
        context.opened.record([denial(12.0, outcome=Outcome.OK)])
        assert records(path)[-1]["count"] == 4_903
        context.opened.record([denial(12.0, f"user{n}") for n in range(5_000)])
    found = Counter((record["user"], record["outcome"]) for record in records(path))
    assert [found["mallory", each] for each in ("denied", "failed", "ok")] == [102, 1, 1]
    assert found["eve", "denied"] == 1
    assert len(records(path)) < 2_200
    assert sum(record.get("count", 1) for record in records(path)) == 10_008


def test_a_pipe_can_be_the_log(path):
    os.mkfifo(path)
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        with Context(trimaran_observer(), file=path, on_failure="refuse") as context:
            context.opened.record([event(revision=1)])
        assert json.loads(reader.read())["revision"] == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"file": ""}, "pass --audit-log"),
        ({"on_failure": "block"}, "'drop' or 'refuse'"),
        ({}, "cannot open .*No such"),
    ],
)
def test_mistakes_are_reported(tmp_path, options, message):
    with pytest.raises((PluginError, ValueError), match=message):
        Context(trimaran_observer(), **{"file": tmp_path / "missing" / "audit.log", **options})
