"""Keys with a TTL, whose leases have a deadline, in the offline tools."""

import sqlite3
from contextlib import closing
from functools import partial

import pytest

from tests.system.durability import salvaging as s
from tests.system.durability.nodes import call, save_snapshot
from trimaran.api import messages as pb
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran.hooks.loader import Plugins
from trimaran.order import Entry, EntryKind
from trimaran.runtime.storage.stores import open_directory
from trimaran.state.cluster_version import VERSION_KEY, decode_version
from trimaran.state.deadline import DEADLINES_SINCE, Deadline
from trimaran.state.dump import DumpError
from trimaran.state.entry import SINCE, Kind, encode_entry
from trimaran.state.expiring_entry import expiring_head
from trimaran.state.leases import restored_value, stored_deadline
from trimaran_cli.salvage.replay import may_put, touched_by
from trimaran_snapshot.etcd_deadlines import deadline_pages, with_deadlines
from trimaran_tools.restore import run_restore


def request(key):
    return pb.ExpiringPutRequest(TTL=600, put=pb.PutRequest(key=key, value=b"v"))


def put(config, key):
    s.run(config, lambda node: call(node, EXPIRING_PUT, request(key)))


def deadlines(config):
    with closing(open_directory(config, Plugins())) as opened:
        return {key: stored_deadline(value) for key, value in opened.state.scan("leases")}


@pytest.fixture
def config(tmp_path):
    put(config := s.member(tmp_path), b"k")
    assert [len(each) for each in deadlines(config).values()] == [16]
    return config


def test_restore_keeps_deadlines_at_a_version_that_older_releases_refuse(config, tmp_path):
    path, target = tmp_path / "snapshot.db", s.target_of(config)
    s.run(config, lambda node: save_snapshot(node, path))
    run_restore(path, target)
    assert deadlines(target) == deadlines(config)
    with closing(open_directory(target, Plugins())) as opened:
        assert decode_version(opened.state.get("meta", VERSION_KEY)) == SINCE[Kind.TOKEN_BASE] > DEADLINES_SINCE


def test_deadlines_in_a_snapshot_are_ignored_once_etcd_has_run_with_it():
    plain = [(number.to_bytes(8), bytes(16)) for number in range(400)]
    pairs = [(key, restored_value(value, key * 2)) for key, value in plain]
    position = {b"consistent_index": (7).to_bytes(8)}
    pages = dict(deadline_pages(pairs, position))
    assert with_deadlines(plain, pages | position) == pairs
    assert with_deadlines(plain, pages | {b"consistent_index": (8).to_bytes(8)}) == plain
    with pytest.raises(DumpError, match="lease deadlines"):
        with_deadlines(plain, {key: page[:-1] for key, page in pages.items()} | position)


def test_salvage_keeps_deadlines_from_the_state_and_from_the_log(config):
    s.forget_log(config)
    expected = s.leave_unapplied(config, partial(put, config, b"late"))
    report, found = s.salvaged(config)
    assert (found.keys, report.doubtful) == (expected.keys, {})
    assert [len(each) for each in deadlines(s.target_of(config)).values()] == [16, 16]


def test_salvage_drops_a_deadline_that_may_be_damaged(config):
    s.forget_log(config)
    ((lease, deadline),) = deadlines(config).items()
    s.change_bytes(s.state_files(config), deadline, bytes(16))
    report, _ = s.salvaged(config)
    assert (deadlines(s.target_of(config)), list(report.doubtful)) == ({lease: b""}, [b"k"])


def test_salvage_knows_which_key_an_entry_writes():
    body = expiring_head(7, 0, Deadline(0, 0)) + request(b"k").SerializeToString()
    entry = Entry(1, 1, EntryKind.NORMAL, encode_entry(Kind.EXPIRING_PUT, 1, body))
    assert touched_by([entry]).keys == {b"k"}
    assert may_put(entry, b"k", b"v")


def test_sql_view_shows_a_lease_with_a_deadline(config):
    with closing(sqlite3.connect(config.data_dir / "state.db")) as database:
        assert database.execute("SELECT granted_ttl_s, first_key FROM leases").fetchall() == [(600, "k")]
