"""`trimaran salvage` after each kind of damage."""

import errno
import json
import os
import re
import shutil
import sqlite3
from base64 import b64decode
from contextlib import closing
from dataclasses import replace
from random import Random

import pytest
import trio
from click.testing import CliRunner

from tests.system.durability import salvaging as s
from tests.system.durability.damage import flip
from tests.system.durability.nodes import LEASE, RANGE, call, digests, filled, put, read_back, save_snapshot
from trimaran.api import messages as pb
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError
from trimaran.order import Entry, EntryKind
from trimaran.runtime.storage.stores import open_directory
from trimaran.state.entry import Kind, encode_entry, encode_expiry, encode_leader_only, first_sequence
from trimaran_cipher.cipher import Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_cli.salvage.buckets import LOST_LEASE_TTL_S
from trimaran_cli.salvage.command import salvage as command
from trimaran_cli.salvage.lmdb_file import open_rows
from trimaran_cli.salvage.report import SalvageError
from trimaran_cli.salvage.run import DEFAULT_BUMP, salvage
from trimaran_segments.format import decode_header, records
from trimaran_tools.new_directory import NewDirectory
from trimaran_tools.restore import run_restore

#: Revisions 2 to 7.
CHANGES = [
    (b"first", b"untouched"),
    (b"account", b"old-balance=100"),
    (b"account", b"new-balance=200"),
    (b"gone", b"deleted"),
    (b"gone", None),
    (b"last", b"the newest value"),
]
VALUES = {b"first": b"untouched", b"account": b"new-balance=200", b"last": b"the newest value"}
PLAIN = [name for name in s.BACKENDS if "encrypted" not in name]


def stopped(folder, backend="sqlite", *, has_log=False, **changed):
    config = s.member(folder, backend, **changed)
    s.write(config, *CHANGES)
    if not has_log:
        s.forget_log(config)
    return config


def sql(config, statement):
    with closing(sqlite3.connect(config.data_dir / "state.db")) as database, database:
        assert database.execute(statement).rowcount


def invoke(config, *flags):
    return CliRunner().invoke(command, [str(config.data_dir), str(s.target_of(config).data_dir), *flags])


def read_at(config, key, revision):
    found = []

    async def work(node):
        made = await call(node, RANGE, pb.RangeRequest(key=key, revision=revision))
        found.append(made.status[1] or made.answer.kvs[0].value)

    s.run(config, work)
    return found[0]


# The state.


@pytest.mark.parametrize("backend", PLAIN[:2])
def test_damaged_old_value_costs_only_the_history_before_its_successor(tmp_path, backend):
    config = stopped(tmp_path, backend)
    s.change_bytes(s.state_files(config), b"old-balance=100", b"old-balance=900")
    report, found = s.salvaged(config)
    assert (report.is_complete, report.lost_records, found.revision) == (True, {(3, 0): b"account"}, 7)
    assert read_back(s.target_of(config)) == VALUES
    assert "compacted" in read_at(s.target_of(config), b"account", 3)
    assert read_at(s.target_of(config), b"gone", 5) == b"deleted"


@pytest.mark.parametrize("backend", PLAIN[:2])
def test_key_with_a_damaged_newest_version_is_left_out_and_the_revision_is_raised(tmp_path, backend):
    config = stopped(tmp_path, backend)
    s.change_bytes(s.state_files(config), b"new-balance=200", b"new-balance=900")
    report, found = s.salvaged(config)
    assert (report.lost, report.doubtful, report.may_lack_keys) == ({b"account": 4}, {}, False)
    assert (found.values.keys(), found.revision) == ({b"first", b"last"}, 7 + DEFAULT_BUMP)


@pytest.mark.parametrize("backend", PLAIN)
def test_damaged_state_is_rebuilt_from_a_log_with_the_whole_history(tmp_path, backend):
    config = stopped(tmp_path, backend, has_log=True)
    s.change_bytes(s.state_files(config), b"new-balance=200", b"new-balance=900")
    report, found = s.salvaged(config)
    assert (report.is_complete, report.lost_records, found.values) == (True, {}, VALUES)
    s.state_files(config)[0].unlink()
    assert s.salvaged(config)[1].values == VALUES


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM revisions WHERE main = 6",
        "UPDATE revisions SET record = x'00' WHERE main = 6",
        "UPDATE revisions SET key = x'00', version = 9 WHERE main = 4",
        "UPDATE revisions SET position = 1 << 60 WHERE main = 4",
    ],
)
def test_tombstone_or_record_with_an_intact_copy_is_rebuilt(tmp_path, statement):
    config = stopped(tmp_path)
    sql(config, statement)
    report, found = s.salvaged(config)
    assert (report.is_complete, report.lost_records, found.values, found.revision) == (True, {}, VALUES, 7)


@pytest.mark.parametrize(
    ("main", "key", "lost"), [(3, b"account", {}), (4, b"account", {b"account": 4}), (5, b"gone", {})]
)
def test_key_of_a_missing_record_is_found_from_its_checksum(tmp_path, main, key, lost):
    config = stopped(tmp_path)
    sql(config, f"DELETE FROM revisions WHERE main = {main}")
    report, _ = s.salvaged(config)
    assert (report.lost_records, report.lost, report.doubtful) == ({(main, 0): key}, lost, {})


def test_missing_record_of_an_unknown_key_makes_the_older_keys_doubtful(tmp_path):
    config = stopped(tmp_path)
    s.write(config, (b"later", b"v"))
    sql(config, "DELETE FROM revisions WHERE main = 7")
    report, _ = s.salvaged(config)
    assert (report.lost_records, report.may_lack_keys) == ({(7, 0): None}, True)
    assert report.doubtful.keys() == {b"first", b"account", b"gone"}


def test_missing_record_is_distinguished_from_compacted_ones(tmp_path):
    config = stopped(tmp_path)
    s.run(config, lambda node: call(node, "/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=7, physical=True)))
    assert s.salvaged(config)[0].lost_records == {}
    sql(config, "DELETE FROM revisions WHERE main = 4")
    report, _ = s.salvaged(config)
    assert (report.lost_records, report.may_lack_keys, report.doubtful) == ({(4, 0): None}, True, {})


def test_damaged_block_of_checksums_makes_only_its_keys_doubtful(tmp_path):
    config = s.member(tmp_path)
    s.write(config, *[(b"%d" % n, b"v") for n in range(130)])
    s.forget_log(config)
    last = "(SELECT max(key) FROM pairs WHERE bucket = 'checksums')"
    sql(config, f"UPDATE pairs SET value = zeroblob(44) WHERE bucket = 'checksums' AND key = {last}")
    report, found = s.salvaged(config)
    assert (report.doubtful.keys(), report.doubts, len(found.keys)) == ({b"128", b"129"}, [], 130)


@pytest.mark.parametrize("offset", [0, 16, 68, 100, 16_380, 4 * 16384, 6 * 16384 - 9])
def test_damaged_header_or_schema_of_sqlite_loses_nothing(tmp_path, offset):
    config = stopped(tmp_path)
    flip(config.data_dir / "state.db", offset)
    report, found = s.salvaged(config)
    assert (report.is_complete, found.values) == (True, VALUES)


@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "encrypted"])
def test_records_below_a_damaged_root_page_are_found(tmp_path, backend):
    config = s.member(tmp_path, backend)
    s.run(config, lambda node: s.write_at_random(node, Random(1), 200, compacts=backend != "lmdb"))
    s.write(config, (b"large", bytes(range(256)) * 200))
    s.forget_log(config)
    (path,), expected = s.state_files(config), s.contents(config)
    if backend == "lmdb":
        with open_rows(config.data_dir, "state") as file:
            root = file._table("revisions")[1] * file._page_bytes
    else:
        with closing(sqlite3.connect(path)) as database:
            root = database.execute(
                "SELECT (rootpage - 1) * 16384 FROM sqlite_master WHERE name = 'revisions'"
            ).fetchone()[0]
    flip(path, root)
    report, found = s.salvaged(config)
    assert (bool(report.errors), report.is_complete, found.keys) == (True, True, expected.keys)


def test_records_are_found_and_doubted_if_the_checksums_are_lost_with_their_root_page(tmp_path):
    config = s.member(tmp_path, "sqlite")
    s.run(config, lambda node: s.write_at_random(node, Random(1), 200, compacts=False))
    s.forget_log(config)
    s.write(config, (b"both", b"in the state"), (b"both", b"and in the log"))
    expected = s.leave_unapplied(config, lambda: s.write(config, (b"newest", b"only in the log")))
    (path,) = s.state_files(config)
    with closing(sqlite3.connect(path)) as database:
        roots = dict(database.execute("SELECT name, (rootpage - 1) * 16384 FROM sqlite_master"))
    flip(path, roots["revisions"])
    flip(path, roots["pairs"])
    report, found = s.salvaged(config, root_password=b"new")
    assert found.keys == expected.keys
    assert any("may be wrong or missing" in doubt for doubt in report.doubts)


def test_log_that_ends_before_unverified_records_is_doubted(tmp_path):
    config = stopped(tmp_path, has_log=True)
    older = shutil.copytree(config.data_dir / "log", tmp_path / "older-log")
    s.write(config, (b"account", b"newest-balance=300"))
    shutil.copytree(older, config.data_dir / "log", dirs_exist_ok=True)
    sql(config, "DELETE FROM pairs")
    report, _ = s.salvaged(config, root_password=b"new")
    assert any("the log ends before revision 8" in doubt for doubt in report.doubts)


@pytest.mark.parametrize("is_reused", [False, True])
def test_garbled_last_record_at_the_start_of_a_block_is_distinguished_from_old_data(tmp_path, is_reused):
    config = stopped(tmp_path)
    large = [(b"first", bytes(40_000)), (b"last", bytes(40_000))]  # the second begins a segment
    s.leave_unapplied(config, lambda: s.write(config, *large))
    old, new = s.log_files(config)
    rest = old.read_bytes()[4096:] if is_reused else Random(1).randbytes(61_440)
    new.write_bytes(new.read_bytes()[:4096] + rest)
    assert s.salvaged(config, root_password=b"new")[0].is_complete is is_reused


def test_segment_with_a_damaged_header_that_is_cut_between_records_is_doubted(tmp_path):
    config = stopped(tmp_path)
    s.leave_unapplied(config, lambda: s.write(config, (b"account", b"newest-balance=300")))
    (path,) = s.log_files(config)
    data = path.read_bytes()
    cut = next(at for at, body in records(data, decode_header(data)) if b"newest-balance" in body)
    path.write_bytes(data[:cut])
    flip(path, 20)
    assert s.salvaged(config, root_password=b"new")[0].doubts


def test_write_that_a_lost_alarm_may_have_refused_is_doubtful(tmp_path):
    config = replace(stopped(tmp_path, has_log=True), auto_compact_when_full=False)
    member = b"a member"
    alarm = pb.AlarmRequest(
        action=pb.AlarmRequest.ACTIVATE, alarm=pb.AlarmType.NOSPACE, memberID=int.from_bytes(member)
    )
    s.run(config, lambda node: call(node, "/etcdserverpb.Maintenance/Alarm", alarm))
    s.forget_log(config)

    async def refused(node):
        assert not await put(node, b"account", b"refused")

    s.leave_unapplied(config, lambda: s.run(config, refused))
    s.change_bytes(s.state_files(config), member, b"a number")
    assert list(s.salvaged(config)[0].doubtful) == [b"account"]


def test_refusal_of_a_log_that_cannot_be_opened_names_the_command(tmp_path):
    config = s.member(tmp_path, "lmdb", log_storage="lmdb")
    s.write(config, *CHANGES)
    (path,) = config.data_dir.rglob("log-*.mdb")
    os.truncate(path, path.stat().st_size // 2)
    with pytest.raises(StorageError, match="trimaran salvage"):
        s.write(config, *CHANGES)


@pytest.mark.parametrize("backend", ["sqlite", "lmdb", "encrypted"])
def test_block_that_the_disk_cannot_read_loses_only_its_records(tmp_path, backend, monkeypatch):
    config = s.member(tmp_path, backend)
    s.write(config, *[(b"%03d" % n, b"%03d" % n * 300) for n in range(200)])
    s.forget_log(config)
    (path,), pread = s.state_files(config), os.pread
    # LMDB may also have older copies of the value, in free pages.
    copies = [found.start() for found in re.finditer(b"100" * 300, path.read_bytes())]
    bad = copies if backend == "lmdb" else [9 * 16384]

    def failing(fd, size, at):
        if os.fstat(fd).st_ino == path.stat().st_ino and any(at <= each < at + size for each in bad):
            raise OSError(errno.EIO, "Input/output error")
        return pread(fd, size, at)

    monkeypatch.setattr(os, "pread", failing)
    report, found = s.salvaged(config)
    assert "the disk cannot read" in report.errors[0]
    assert 0 < len(report.lost_records) == 200 - len(found.keys) < 20


def test_state_without_checksums_is_copied_but_not_vouched_for(tmp_path):
    s.run(stopped(tmp_path), lambda node: save_snapshot(node, tmp_path / "snapshot"))
    config = replace(s.member(tmp_path), data_dir=tmp_path / "restored")
    run_restore(tmp_path / "snapshot", config)
    # As an earlier release would have restored it: at cluster version 3.7.3.
    sql(config, "DELETE FROM pairs WHERE bucket = 'checksums'")
    sql(config, "UPDATE pairs SET value = X'000300070003' WHERE key = CAST('cluster_version' AS BLOB)")
    with pytest.raises(SalvageError, match="--accept-unverified-auth"):
        s.salvaged(config)
    report, found = s.salvaged(config, accept_unverified_auth=True)
    assert "checksums do not exist" in report.doubts[0]
    assert found.values == VALUES


def test_key_with_a_lost_lease_gets_a_new_one_and_is_reported(tmp_path):
    config = filled(tmp_path / "data")
    s.forget_log(config)
    sql(config, "DELETE FROM pairs WHERE bucket = 'leases'")
    report, found = s.salvaged(config)
    assert report.doubtful.keys() == {key for key, kv in found.keys.items() if kv.lease} >= {b"held"}
    assert found.leases == {LEASE.to_bytes(8): LOST_LEASE_TTL_S.to_bytes(8)}


def test_damaged_applied_index_is_not_trusted(tmp_path):
    config = stopped(tmp_path)
    sql(config, "UPDATE pairs SET value = zeroblob(16) WHERE key = CAST('applied' AS BLOB)")
    report, found = s.salvaged(config, accept_unverified_auth=True)
    assert "position in the log" in report.doubts[0]
    assert found.values == VALUES


# The log.


@pytest.mark.parametrize("backend", PLAIN)
def test_damaged_applied_entry_loses_nothing_not_even_the_unapplied_ones(tmp_path, backend):
    config = stopped(tmp_path, backend, has_log=True)
    expected = s.leave_unapplied(config, lambda: s.write(config, (b"first", None), (b"late", b"v")))
    s.change_bytes(s.log_files(config), b"old-balance=100", b"old-balance=900")
    with pytest.raises(StorageError):
        read_back(config)
    report, found = s.salvaged(config)
    assert (report.is_complete, found.keys, found.revision) == (True, expected.keys, 9)
    assert read_at(s.target_of(config), b"account", 3) == b"old-balance=100"


@pytest.mark.parametrize("backend", PLAIN)
@pytest.mark.parametrize("damaged", [b"unapplied-1", b"unapplied-2"])
def test_lost_unapplied_entry_is_reported_and_the_others_are_applied(tmp_path, backend, damaged):
    config, later = stopped(tmp_path, backend), {b"a": b"unapplied-1", b"b": b"unapplied-2"}
    s.leave_unapplied(config, lambda: s.write(config, *later.items()))
    s.change_bytes(s.log_files(config), damaged, damaged.upper())
    with pytest.raises(SalvageError, match="changes of users or roles may be missing"):
        s.salvaged(config)
    report, found = s.salvaged(config, accept_unverified_auth=True)
    assert "writes after revision 7 may be missing" in report.doubts[0]
    assert found.values == VALUES | {key: value for key, value in later.items() if value != damaged}


@pytest.mark.parametrize("is_truncated", [False, True])
def test_log_that_is_erased_from_an_applied_entry_on_is_reported(tmp_path, is_truncated):
    config = stopped(tmp_path, has_log=True)
    s.leave_unapplied(config, lambda: s.write(config, (b"late", b"v")))
    (path,) = s.log_files(config)
    data = path.read_bytes()
    kept = data[: data.index(b"newest value")]
    path.write_bytes(kept if is_truncated else kept.ljust(len(data), b"\0"))
    assert "end of the log is lost" in s.salvaged(config, accept_unverified_auth=True)[0].doubts[0]


def test_late_expiry_in_the_log_does_not_reach_a_later_lease(tmp_path):
    config = stopped(tmp_path)
    with closing(open_directory(config, Plugins())) as opened:
        log = opened.log.load()
        index, term = log.start_index, log.start_term
        grant = encode_entry(Kind.LEASE_GRANT, 1, pb.LeaseGrantRequest(ID=LEASE, TTL=60).SerializeToString())
        expiry = encode_leader_only(term, first_sequence(index), Kind.LEASE_EXPIRE, encode_expiry(term, [LEASE]))
        payloads = enumerate([grant, encode_entry(Kind.LEADER_ONLY, 2, expiry)], index + 1)
        opened.log.append([Entry(term, at, EntryKind.NORMAL, data) for at, data in payloads], None)
    assert s.salvaged(config)[1].leases.keys() == {LEASE.to_bytes(8)}


def test_transaction_that_compares_a_lost_key_makes_both_branches_doubtful(tmp_path):
    config = stopped(tmp_path)
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=b"account", target=pb.Compare.VALUE, value=b"new-balance=200")],
        success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"f", range_end=b"g"))],
        failure=[pb.RequestOp(request_put=pb.PutRequest(key=b"failed"))],
    )
    s.leave_unapplied(config, lambda: s.run(config, lambda node: call(node, "/etcdserverpb.KV/Txn", txn)))
    s.change_bytes(s.state_files(config), b"new-balance=200", b"new-balance=900")
    report, _ = s.salvaged(config)
    assert (report.lost.keys(), report.doubtful.keys()) == ({b"account"}, {b"first", b"failed"})


def test_log_in_several_segments_with_a_damaged_header_is_read_from_its_wal_dir(tmp_path):
    config = s.member(tmp_path, wal_dir=tmp_path / "wal")
    s.write(config)
    expected = s.leave_unapplied(config, lambda: s.write(config, *[(b"%d" % n, bytes(9000)) for n in range(30)]))
    for path in s.log_files(config)[:3]:
        flip(path, 30)
    before = digests(config.wal_dir)
    report, found = s.salvaged(config)
    assert (report.is_complete, found.keys, digests(config.wal_dir)) == (True, expected.keys, before)


@pytest.mark.long
def test_directory_of_a_killed_member_is_salvaged_with_its_journals_unchanged(tmp_path, killed_once):
    config = s.member(tmp_path)
    shutil.copytree(killed_once, config.data_dir)
    assert (config.data_dir / "state.db-wal").stat().st_size
    report, found = s.salvaged(config)
    flip(config.data_dir / "state.db-wal", 9)
    assert s.salvaged(config)[1].keys == found.keys
    flip(config.data_dir / "state.db-wal", 9)
    assert (report.is_complete, found.values) == (True, read_back(config))


# Access.


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE pairs SET value = CAST(replace(value, 'public/z', 'zublic/z') AS BLOB) WHERE bucket = 'authRoles'",
        "UPDATE pairs SET value = x'00' WHERE key = CAST('authEnabled' AS BLOB)",
        "DELETE FROM pairs WHERE bucket LIKE 'auth%'",
    ],
)
def test_damaged_access_control_is_never_kept(tmp_path, statement):
    config = stopped(tmp_path)
    s.add_users(config, enabled=True)
    revision = s.contents(config).auth.revision
    sql(config, statement)
    with pytest.raises(SalvageError, match="--root-password-file"):
        s.salvaged(config, accept_unverified_auth=True)
    assert not s.target_of(config).data_dir.exists()
    _, found = s.salvaged(config, root_password=b"new password")
    assert (found.auth.enabled, found.auth.user("alice"), found.values) == (True, None, VALUES)
    assert found.auth.revision > revision

    async def log_in(node):
        request = pb.AuthenticateRequest(name="root", password="new password")
        assert (await call(node, "/etcdserverpb.Auth/Authenticate", request)).answer.token
        assert not await put(node, b"without a token")

    s.run(s.target_of(config), log_in)


def test_intact_users_are_kept_even_if_a_root_password_is_given(tmp_path):
    config = stopped(tmp_path)
    s.add_users(config, enabled=True)
    expected = s.contents(config).auth.encoded()
    s.change_bytes(s.state_files(config), b"new-balance=200", b"new-balance=900")
    assert s.salvaged(config, root_password=b"unused")[1].auth.encoded() == expected


@pytest.mark.parametrize("is_enabled_later", [False, True])
def test_damaged_users_are_dropped_without_a_question_only_if_auth_stays_off(tmp_path, is_enabled_later):
    config = stopped(tmp_path)
    s.add_users(config, enabled=False)
    if is_enabled_later:
        enable = "/etcdserverpb.Auth/AuthEnable", pb.AuthEnableRequest()
        assert s.leave_unapplied(config, lambda: s.run(config, lambda node: call(node, *enable))).auth.enabled
    sql(config, "DELETE FROM pairs WHERE key = CAST('root' AS BLOB)")
    assert invoke(config).exit_code == (1 if is_enabled_later else 3)


# Encryption.


def test_encrypted_source_is_never_written_as_plaintext(tmp_path, monkeypatch):
    config, close, seen = stopped(tmp_path, "encrypted"), NewDirectory.close, []
    sql(config, "UPDATE revisions SET record = substr(record, 1, 40) WHERE main = 4")

    def closing_later(self):
        seen.extend(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
        close(self)

    monkeypatch.setattr(NewDirectory, "close", closing_later)
    report, found = s.salvaged(config)
    assert (report.lost, found.values[b"first"]) == ({b"account": 4}, b"untouched")
    assert seen
    assert not [data for data in seen if b"untouched" in data]


def test_encrypted_source_needs_its_wrapper_and_its_key(tmp_path):
    config = stopped(tmp_path, "encrypted")
    assert "--wrappers 'encrypted'" in invoke(config).output
    other = Key(bytes(32))
    write_key_file(tmp_path / "keys", KeyFile(other, (other,)))
    with pytest.raises(SalvageError, match="use the key file that has it"):
        s.salvaged(config, accept_unverified_auth=True)


# The command.


def test_exit_code_is_0_without_a_current_loss_and_the_revision_can_still_be_raised(tmp_path):
    config = stopped(tmp_path)
    result = invoke(config, "--bump-revision", "100")
    assert (result.exit_code, s.contents(s.target_of(config)).revision) == (0, 107)
    assert "is not empty" in invoke(config).output


@pytest.mark.parametrize("form", ["simple", "json"])
def test_report_shows_any_key_safely_and_the_exit_code_is_3(tmp_path, form):
    config, key = stopped(tmp_path), b"\x1b[2J\xff\nall current keys"
    s.write(config, (key, b"to be damaged"))
    s.change_bytes(s.state_files(config), b"to be damaged", b"TO BE DAMAGED")
    result = invoke(config, "-w", form)
    assert result.exit_code == 3
    if form == "json":
        assert [b64decode(each["key"]) for each in json.loads(result.stdout)["lost_keys"]] == [key]
    else:
        assert r'lost key "\x1b[2J\xff\nall current keys": its newest version, at revision 8' in result.stdout


def test_running_member_and_a_target_inside_the_source_are_refused(tmp_path):
    config = stopped(tmp_path)
    with open_data_dir(config.data_dir):
        result = invoke(config)
    assert (result.exit_code, "is in use" in result.output) == (1, True)
    with pytest.raises(SalvageError, match="must not change"):
        trio.run(salvage, config.data_dir, replace(config, data_dir=config.data_dir / "new"))
    assert os.listdir(tmp_path) == ["data"]


def test_member_settings_that_are_not_taken_from_the_file_cause_a_warning(tmp_path):
    config, file = stopped(tmp_path, wal_dir=tmp_path / "wal"), tmp_path / "member.toml"
    file.write_text(f'name = "m1"\nwal-dir = "{config.wal_dir}"\n')
    result = invoke(config, "--config-file", str(file), "-w", "json")
    assert "using the defaults of --name, --wal-dir" in result.stderr
    assert json.loads(result.stdout)["complete"]


@pytest.mark.parametrize("text", [None, "", "trimaran data directory 1\nlog segments\nstate sqlitd\n"])
def test_refusal_of_a_damaged_format_file_leads_to_a_rescue(tmp_path, text):
    config = stopped(tmp_path)
    file = config.data_dir / "format"
    file.unlink()
    if text is not None:
        file.write_text(text)
    assert "#a-damaged-format-file" in invoke(config).stderr
    file.write_text("trimaran data directory 1\nlog segments\nstate sqlite\n")
    assert s.salvaged(config)[1].values == VALUES


@pytest.mark.parametrize("enabled", [False, True])
def test_unverified_auth_that_is_off_is_said_to_give_full_access(tmp_path, enabled):
    config = stopped(tmp_path)
    s.add_users(config, enabled=enabled)
    shutil.rmtree(config.data_dir / "log")
    for flags, code in [((), 1), (("--accept-unverified-auth",), 3)]:
        result = invoke(config, *flags)
        assert (result.exit_code, "anyone gets full access" in result.output) == (code, not enabled)


@pytest.mark.parametrize("failing", [1, 2])
def test_full_disk_while_a_header_is_replaced_is_not_taken_for_damage(tmp_path, monkeypatch, failing):
    config, connect, seen = stopped(tmp_path), sqlite3.connect, []
    s.change_bytes(s.state_files(config), b"SQLite format 3", b"sqlite format 3")

    def connecting(path, *args, **kwargs):
        if ".template" in str(path):
            seen.append(path)
            if len(seen) == failing:
                raise sqlite3.OperationalError("database or disk is full")
        return connect(path, *args, **kwargs)

    monkeypatch.setattr(sqlite3, "connect", connecting)
    with pytest.raises(SalvageError, match=r"cannot write to the new directory's disk: .*disk is full"):
        s.salvaged(config)


def test_single_record_is_reported_in_the_singular(tmp_path):
    s.write(config := s.member(tmp_path, "sqlite"), CHANGES[0])
    assert ", 1 record, " in invoke(config).output
