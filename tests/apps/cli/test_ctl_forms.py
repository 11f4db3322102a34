"""Output that etcdctl 3.4 does not have: newer columns, more tables, hints; also flags, variables and prompts."""

from __future__ import annotations

import io
import json
import os
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click
import pytest
import trustme
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from tests.apps.cli.ctl import etcdctl, trimaran
from tests.servers import ETCD_COMMIT_EVERY_WRITE, Server, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran.api import messages as pb
from trimaran_cli import main
from trimaran_cli.ctl import gotext
from trimaran_cli.ctl.alarm import _lines as alarm_lines
from trimaran_cli.ctl.txn import parse_compare


@pytest.fixture(
    scope="module", params=[pytest.param(etcd, marks=pytest.mark.long), trimaran_server], ids=["etcd", "trimaran"]
)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(request.param(tmp_path_factory.mktemp("ctl") / "server")) as started:
        assert trimaran(started, "put", "hello", "world").code == 0
        yield started


def test_status_has_the_columns_of_etcdctl_3_6(server: Server) -> None:
    """etcd printer.go, makeEndpointStatusTable of 3.6."""
    (told,) = json.loads(trimaran(server, "endpoint", "status", "-w", "json").out)
    status = told["Status"]
    cells = trimaran(server, "endpoint", "status").out.rstrip("\n").split(", ")
    assert len(cells) == 16
    assert cells[:4] == [server.url, "8e9e05c52164694d", status["version"], status.get("storageVersion", "")]
    assert cells[8:13] == [
        "true",
        "false",
        *[str(status[name]) for name in ("raftTerm", "raftIndex", "raftAppliedIndex")],
    ]
    table = trimaran(server, "-w", "table", "endpoint", "status").out.splitlines()
    assert "| STORAGE VERSION |" in table[1]
    assert table[0] == table[2] == table[4]
    fields = trimaran(server, "endpoint", "status", "-w", "fields").out
    (told_after,) = json.loads(trimaran(server, "endpoint", "status", "-w", "json").out)
    # The size may grow between the two calls: etcd commits a put up to 0.1 s later.
    sizes = [each["Status"]["dbSizeInUse"] for each in (told, told_after)]
    assert any(f'"DBSizeInUse" : {size}\n' in fields for size in sizes)
    assert fields.endswith('"DowngradeEnabled" : false\n\n')


def test_hashkv_reports_its_revision(server: Server) -> None:
    """etcd printer.go, makeEndpointHashKVTable of 3.6; an etcd 3.4 server does not send the hash revision."""
    (told,) = json.loads(trimaran(server, "endpoint", "hashkv", "-w", "json").out)
    revision = told["HashKV"].get("hash_revision", 0)
    assert trimaran(server, "endpoint", "hashkv").out == f"{server.url}, {told['HashKV']['hash']}, {revision}\n"
    assert f'"HashRevision" : {revision}\n' in trimaran(server, "endpoint", "hashkv", "-w", "fields").out


def test_cluster_flag_queries_all_endpoints(server: Server) -> None:
    assert trimaran(server, "endpoint", "status", "--cluster").out.startswith(server.url)
    assert trimaran(server, "defrag", "--cluster").out.startswith(
        f"Finished defragmenting etcd member[{server.url}]. took"
    )


def test_unreachable_endpoint_is_reported_with_the_healthy_one(server: Server) -> None:
    down = "http://127.0.0.1:1"
    words = ("--endpoints", f"{server.url},{down}", "--dial-timeout", "200ms")
    health = trimaran(server, "endpoint", "health", *words)
    assert health.code == 1
    assert health.out.startswith(f"{server.url} is healthy")
    assert health.err.startswith(f"{down} is unhealthy: failed to commit proposal: ")
    assert health.err.endswith("Error: unhealthy cluster\n")
    status = trimaran(server, "endpoint", "status", *words)
    assert status.code == 1
    assert status.out.startswith(server.url)
    assert status.err.startswith(f"Failed to get the status of endpoint {down} (")
    hashes = trimaran(server, "endpoint", "hashkv", *words)
    assert (hashes.code, hashes.out.startswith(server.url)) == (1, True)


@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("get hello", "KEY"),
        ("lease list", "ID"),
        ("alarm list", "MEMBER ID"),
        ("user list", "USER"),
        ("role list", "ROLE"),
        ("member list", "PEER ADDRS"),
        ("endpoint health", "HEALTH"),
        ("endpoint hashkv", "HASH_REVISION"),
    ],
)
def test_list_commands_support_table_output(server: Server, words: str, heading: str) -> None:
    lines = trimaran(server, *words.split(), "-w", "table").out.splitlines()
    assert heading in lines[1]
    assert {len(line) for line in lines} == {len(lines[0])}


@pytest.mark.parametrize("words", ["put a b", "del a", "user get nobody -w fields", "watch a", "lease grant 5"])
def test_unknown_output_format_is_rejected_as_by_etcdctl(server: Server, words: str) -> None:
    outcome = trimaran(server, "-w", "table", *words.split())
    assert outcome.code in (1, 4)
    assert outcome.err.startswith("Error: ")
    if outcome.code == 4:
        assert outcome.err == "Error: table not supported as output format\n"


def test_protobuf_output_is_the_encoded_response(server: Server) -> None:
    result = CliRunner().invoke(main, ["--endpoints", server.url, "get", "hello", "-w", "protobuf"])
    assert pb.RangeResponse.FromString(result.stdout_bytes).kvs[0].value == b"world"


def test_alarms_print_as_go_prints_them() -> None:
    """etcdctl up to 3.6 prints the message's text, with its trailing space."""
    assert alarm_lines([pb.AlarmMember(memberID=5, alarm=1)]) == ["memberID:5 alarm:NOSPACE "]


def test_flags_may_precede_or_follow_the_command(server: Server) -> None:
    for words in (
        ("get", "hello"),
        ("get", "--write-out=simple", "hello"),
        ("-w", "simple", "--hex=false", "get", "hello", "--prefix=false"),
        ("-wsimple", "get", "--prefix", "hello", "--print-value-only=0"),
    ):
        assert trimaran(server, *words).out == "hello\nworld\n", words
    assert trimaran(server, "member", "-w", "json", "list").out.startswith('{"header"')
    assert trimaran(server, "get", "hello", "--prefix=maybe").code == 1


def test_commands_accept_an_unambiguous_prefix(server: Server) -> None:
    assert trimaran(server, "mem", "li").code == 0
    assert trimaran(server, "ro", "list").code == 0
    assert trimaran(server, "compact").err == "Error: compaction command needs 1 argument\n"
    assert trimaran(server, "e", "status").code == 1


def test_etcdctl_variables_apply_and_flags_override_them(server: Server) -> None:
    runner = CliRunner()
    environment = {"ETCDCTL_ENDPOINTS": server.url, "ETCDCTL_WRITE_OUT": "json", "ETCDCTL_HEX": "true"}
    assert runner.invoke(main, ["get", "hello"], env=environment).stdout.startswith('{"header"')
    told = runner.invoke(main, ["get", "hello", "-w", "simple"], env=environment).stdout
    assert told.startswith("\\x68\\x65")
    nowhere = {"ETCDCTL_ENDPOINTS": "127.0.0.1:1", "ETCDCTL_DIAL_TIMEOUT": "100ms"}
    refused = runner.invoke(main, ["get", "hello"], env=nowhere)
    assert refused.exit_code == 1
    assert refused.stderr.startswith("Error: http://127.0.0.1:1")
    assert "Next: check --endpoints (or ETCDCTL_ENDPOINTS)" in refused.stderr
    assert runner.invoke(main, ["get", "hello", "--endpoints", server.url], env=nowhere).exit_code == 0
    bad = runner.invoke(main, ["get", "hello"], env={"ETCDCTL_COMMAND_TIMEOUT": "long"})
    assert bad.exit_code == 1
    assert "ETCDCTL_COMMAND_TIMEOUT" in bad.stderr


def test_watch_takes_its_key_from_the_environment(server: Server) -> None:
    environment = {"ETCDCTL_WATCH_KEY": "", "ETCDCTL_WATCH_RANGE_END": "z"}
    assert trimaran(server, "watch", **environment).err.startswith("Error: ETCDCTL_WATCH_KEY is empty")
    conflict = trimaran(server, "watch", "k", ETCDCTL_WATCH_KEY="k")
    assert (conflict.code, "conflicting environment key" in conflict.err) == (128, True)


def test_passwords_are_prompted_for_and_never_echoed(tmp_path: Path) -> None:
    with running(trimaran_server(tmp_path / "server")) as server:
        added = trimaran(server, "user", "add", "root", stdin="secret\nsecret\n")
        assert (added.code, added.out) == (0, "User root created\n")
        assert "Password of root: " in added.err
        differs = trimaran(server, "user", "passwd", "root", stdin="one\ntwo\n")
        assert (differs.code, differs.err.splitlines()[-1]) == (128, "Error: given passwords are different")
        assert trimaran(server, "user", "passwd", "root", stdin="\n").err.splitlines()[-1] == "Error: empty password"
        assert trimaran(server, "auth", "enable").out == "Authentication Enabled\n"
        asked = trimaran(server, "--user", "root", "get", "k", stdin="secret\n")
        assert asked.code == 0
        saved = "päss\r\n".encode("utf-8-sig")
        trimaran(server, "--user", "root:secret", "user", "add", "other", "--interactive=false", stdin=saved)
        assert trimaran(server, "--user", "other:päss", "user", "get", "other").out == "User: other\nRoles:\n"
        assert trimaran(server, "--user", "other", "user", "get", "other", stdin=saved).out == "User: other\nRoles:\n"
        status = trimaran(server, "auth", "status", ETCDCTL_USER="root", ETCDCTL_PASSWORD="secret")
        assert status.out.startswith("Authentication Status: true\nAuthRevision: ")
        nobody = trimaran(server, "get", "k")
        assert nobody.err.startswith("Error: etcdserver: user name is empty\nNext: ")
        wrong = trimaran(server, "--user", "root:hidden", "get", "k")
        for outcome in (added, differs, asked, status, wrong):
            for password in ("secret", "hidden", "one", "two"):
                assert password not in outcome.err.replace("given passwords", "") or password in ("one", "two")
        assert wrong.code == 2


def test_certificate_flags_enable_tls(tmp_path: Path) -> None:
    authority = trustme.CA()
    issued, own = authority.issue_cert("127.0.0.1", "localhost"), authority.issue_cert("client@example.org")
    authority.cert_pem.write_to_path(tmp_path / "ca")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert")
    issued.private_key_pem.write_to_path(tmp_path / "key")
    own.private_key_and_cert_chain_pem.write_to_path(tmp_path / "own")
    tls = ssl.create_default_context(cafile=str(tmp_path / "ca"))
    tls.load_cert_chain(tmp_path / "own")
    flags = [f"--cert-file={tmp_path}/cert", f"--key-file={tmp_path}/key", f"--trusted-ca-file={tmp_path}/ca"]
    ours = [f"--cacert={tmp_path}/ca", f"--cert={tmp_path}/own", f"--key={tmp_path}/own"]
    with running(trimaran_server(tmp_path / "server", *flags, "--client-cert-auth", tls=tls)) as server:
        bare = f"--endpoints={server.address}"
        assert trimaran(server, "put", "k", "v", *ours, bare).out == "OK\n"
        assert trimaran(server, "get", "k", "--dial-timeout=500ms", ours[0], bare).code == 1
        assert trimaran(server, "endpoint", "health", *ours, bare).out.startswith(f"{server.address} is healthy")
    missing = trimaran(server, "get", "k", "--cacert", str(tmp_path / "nowhere"))
    assert (missing.code, "nowhere" in missing.err) == (128, True)


@pytest.mark.parametrize(("flags", "limit"), [((), 2 << 20), (("--max-request-bytes", "3000000"), 3_000_000)])
def test_put_reads_no_more_input_than_its_limit(server: Server, flags: tuple[str, ...], limit: int) -> None:
    class Input(io.BytesIO):
        read_bytes = 0

        def read(self, size: int | None = -1) -> bytes:
            data = super().read(size)
            self.read_bytes += len(data)
            return data

    stdin = Input(bytes(4_000_000))
    result = CliRunner().invoke(main, ["--endpoints", server.url, *flags, "put", "large"], input=stdin)
    assert (result.exit_code, stdin.read_bytes) == (1, limit + 1)
    assert f"larger than {limit} bytes" in result.stderr


def test_binary_keys_and_values_round_trip(server: Server) -> None:
    key = os.fsdecode(b"raw\xff")
    assert trimaran(server, "put", key, stdin="value").code == 0
    result = CliRunner().invoke(main, ["--endpoints", server.url, "get", key])
    assert result.stdout_bytes == b"raw\xff\nvalue\n"
    assert '"Key" : "raw\\xff"' in trimaran(server, "get", key, "-w", "fields").out
    assert '"raw\\xff"' in trimaran(server, "get", key, "-w", "table").out


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_stdin_accepts_windows_encodings(server: Server, encoding: str) -> None:
    lines = 'value("größe") = "1"\r\n\r\nput größe 2\r\n\r\nput größe 1\r\n\r\n'
    for said in ("FAILURE", "SUCCESS"):
        assert trimaran(server, "txn", stdin=lines.encode(encoding)).out == f"{said}\n\nOK\n"
    assert trimaran(server, "get", "größe", "--print-value-only").out == "2\n"
    assert trimaran(server, "del", "größe").code == 0


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "cp1252"])
@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("txn", "\r\nput größe 1\r\n\r\n\r\n"),
        ("user add new --interactive=false", "päss\r\n"),
        ("user add new", "päss\r\npäss\r\n"),
        ("user passwd new --interactive=false", "päss\r\n"),
        ("--user new get k", "päss\r\n"),
    ],
)
def test_stdin_in_another_encoding_is_rejected(server: Server, command: str, text: str, encoding: str) -> None:
    if encoding in ("utf-16-le", "utf-16-be"):
        text = text.replace("ä", "a")  # the bytes are then valid UTF-8, with NULs
    refused = trimaran(server, *command.split(), stdin=text.encode(encoding))
    assert refused.code == 3
    assert "standard input" in refused.err
    assert refused.err.endswith("is not UTF-8: save the file as UTF-8\n")


def test_name_that_is_not_utf8_is_rejected(server: Server) -> None:
    outcome = trimaran(server, "user", "get", os.fsdecode(b"raw\xff"))
    assert (outcome.code, "must be UTF-8" in outcome.err) == (128, True)


def test_snapshot_save_accepts_etcdctl_global_flags(server: Server, tmp_path: Path) -> None:
    saved = trimaran(server, "--dial-timeout", "1s", "snapshot", "save", str(tmp_path / "saved"))
    assert saved.code == 0, saved.err
    assert (tmp_path / "saved").stat().st_size > 0


def test_check_takes_a_directory_or_perf(tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["check", "--storage", "sqlite", str(tmp_path)])
    assert result.exit_code == 1
    assert str(tmp_path) in result.output
    missing = CliRunner().invoke(main, ["check", str(tmp_path / "nowhere")])
    assert missing.exit_code == 2
    assert CliRunner().invoke(main, ["check", "perf", "--load", "huge"]).exit_code == 4
    usage = CliRunner().invoke(main, ["check", str(tmp_path), "--help"]).output
    assert "Usage: main check [OPTIONS] DATA_DIR" in usage


def test_shell_completes_commands_and_flags() -> None:
    complete = ShellComplete(main, {}, "trimaran", "_TRIMARAN_COMPLETE")
    assert [item.value for item in complete.get_completions([], "me")] == ["member"]
    assert {item.value for item in complete.get_completions(["member"], "")} >= {"add", "list", "promote"}
    assert "--prefix" in [item.value for item in complete.get_completions(["get"], "--pr")]
    for shell in ("bash", "zsh", "fish"):
        result = CliRunner().invoke(main, ["completion", shell])
        assert (result.exit_code, "_TRIMARAN_COMPLETE" in result.output) == (0, True)


def _commands(group: click.Group, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield (*path, name)
        if isinstance(command, click.Group):
            yield from _commands(command, (*path, name))


@pytest.mark.parametrize("path", list(_commands(main)), ids=" ".join)
def test_every_command_has_help(path: tuple[str, ...]) -> None:
    result = CliRunner().invoke(main, [*path, "--help"])
    assert result.exit_code == 0, result.output
    assert len(result.output.splitlines()) > 4
    assert r"\b" not in result.output, "click's mark for preformatted text has no effect in a raw docstring"


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0s"), (1e-9, "1ns"), (1.5e-6, "1.5µs"), (0.0012, "1.2ms"), (1, "1s"), (90.25, "1m30.25s"), (3600, "1h0m0s")],
)
def test_durations_are_formatted_as_in_go(seconds: float, text: str) -> None:
    assert gotext.duration(seconds) == text


@pytest.mark.parametrize("text", [b"plain", b'"\\', b"\x00\x07\x1f\x7f\n\t", "ü\u2028😀\u200b".encode(), b"\xff\xc3("])
def test_quoted_text_round_trips(text: bytes) -> None:
    assert gotext.unquote(gotext.quote(text)) == text


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [(0, "0 B"), (999, "999 B"), (1000, "1.0 kB"), (20480, "20 kB"), (1_550_000, "1.6 MB"), (2_147_483_648, "2.1 GB")],
)
def test_sizes_are_formatted_as_in_etcdctl(size_bytes: int, text: str) -> None:
    assert gotext.size(size_bytes) == text


def test_comparison_may_hold_any_text() -> None:
    compare = parse_compare('value("a) = \\"b") != `c\\d`')
    assert (compare.key, compare.value, compare.result) == (b'a) = "b', b"c\\d", pb.Compare.NOT_EQUAL)


@pytest.mark.parametrize("kind", [etcd, trimaran_server], ids=["etcd", "trimaran"])
def test_alarms_are_listed_and_disarmed_as_by_etcdctl(kind: Callable[..., Server], tmp_path: Path) -> None:
    batching = ETCD_COMMIT_EVERY_WRITE if kind is etcd else ()
    with running(kind(tmp_path / "full", "--quota-backend-bytes", "400000", *batching)) as server:
        outcome = trimaran(server, "put", "k", stdin="v" * 100_000)
        for n in range(20):
            if outcome.code:
                break
            outcome = trimaran(server, "put", f"k{n}", stdin="v" * 100_000)
        assert outcome.code == 1
        assert outcome.err.startswith("Error: etcdserver: mvcc: database space exceeded\nNext: free up space: ")
        deadline = time.monotonic() + 30
        while not etcdctl(server, "alarm", "list").out:  # the client gets its error a moment before the alarm is raised
            assert time.monotonic() < deadline, "no alarm was raised"
        for words in ("alarm list", "alarm list -w json"):
            assert trimaran(server, *words.split()) == etcdctl(server, *words.split())
        health = trimaran(server, "endpoint", "health")  # etcdctl 3.4 does not check alarms here; newer ones do
        assert (health.code, health.out) == (1, "")
        assert health.err.startswith(f"{server.url} is unhealthy: failed to commit proposal: Active Alarm(s)")
        assert "| 8e9e05c52164694d | NOSPACE |" in trimaran(server, "alarm", "list", "-w", "table").out
        assert '"AlarmType" : NOSPACE' in trimaran(server, "alarm", "list", "-w", "fields").out
        assert trimaran(server, "alarm", "disarm").out == "memberID:10276657743932975437 alarm:NOSPACE \n"
        assert trimaran(server, "alarm", "list").out == ""
