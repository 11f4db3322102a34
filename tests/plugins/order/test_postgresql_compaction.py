"""Compaction by age on a real PostgreSQL server, by members that keep nothing between their runs."""

import time
from contextlib import suppress

import pytest

from tests.system.cluster.harness import wait_for
from trimaran.api.errors import Compacted
from trimaran.client import open_node_blocking
from trimaran.runtime.base.host import TrioHost

pytestmark = pytest.mark.long


def is_compacted(node, revision):
    with suppress(Compacted):
        node.get("k", revision=revision)
        return False
    return True


def test_member_that_restarts_hourly_compacts_by_the_stored_times(postgres, monkeypatch):
    first_s, options = int(time.time()), {"dsn": postgres.dsn(), "schema": "aged"}
    revisions = []
    for hour in range(7):
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _, hour=hour: first_s + 3600 * hour)
        with open_node_blocking(order="postgresql", order_option=options, auto_compaction_retention="3h") as node:
            revisions.append(node.put("k", b"v").revision)
            if hour == 6:
                wait_for("a compaction", lambda: is_compacted(node, revisions[1]))
                assert not is_compacted(node, revisions[3])
