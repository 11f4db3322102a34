"""The order of a member's writes to its stores, and what its clients see when one fails. No threads and no clock."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tests.kernel.member.plain import PlainCall, PlainMember
from tests.mocks import NoneMock
from trimaran.api import errors
from trimaran.api.messages import PutRequest
from trimaran.member.base.config import MemberConfig
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.base.signal import Signal
from trimaran.runtime.storage.persistence import Persistence
from trimaran.runtime.turn import Turn


class InlineJobs:
    def submit(self, job: Callable[[], Any], done: Callable[[Any], None], *, short: bool = False) -> None:
        try:
            result = job()
        except OSError as error:
            result = error
        done(result)


class Node:
    """A sole member with real turns. `stores` records the calls of its log and of its state store, in order."""

    def __init__(self, config: MemberConfig | None = None) -> None:
        self.plain = PlainMember(config)
        self.stores = NoneMock()
        self.stores.state.commit.side_effect = self.plain.store.commit
        self.stores.state.size.side_effect = self.plain.store.size
        self.owner = NoneMock(failed=False, now=lambda: 0.0)
        jobs = StoreJobs(self.stores.log, self.stores.state, InlineJobs(), InlineJobs(), InlineJobs())
        self.persistence = Persistence(self.plain.member, jobs, self.owner)
        self.turn = Turn(self.plain.member, self.persistence, Signal(), self.owner)

    def put(self) -> PlainCall:
        call = self.plain.start("/etcdserverpb.KV/Put", PutRequest(key=b"k"))
        self.turn.take()
        return call


def test_the_state_is_synced_before_the_log_is_truncated() -> None:
    """Otherwise a power failure loses entries that neither store has."""
    node = Node(MemberConfig(snapshot_count=2, catch_up_entries=1))
    for _ in range(3):
        assert node.put().status == (0, "")
    node.persistence.flush_state()
    calls = [name for name, _, _ in node.stores.mock_calls if name not in ("log.append", "state.size")]
    assert calls == ["state.commit", "state.sync", "log.compact"]


def test_a_failed_log_write_is_reported_and_not_acknowledged() -> None:
    node = Node()
    error = node.stores.log.append.side_effect = OSError("fsync failed")
    assert node.put().status is None
    node.owner.store_failed.assert_called_once_with("log", error)


def test_a_member_that_stops_reports_the_outcome_of_a_pending_write_as_unknown() -> None:
    """The entry may be on disk, so the error must not be one that clients retry, such as NoLeader."""
    node = Node()
    node.stores.log.append.side_effect = OSError("fsync failed")
    put = node.put()
    node.owner.failed = True
    node.turn.take()
    assert put.status == (int(errors.Stopped.code), errors.Stopped.text)
