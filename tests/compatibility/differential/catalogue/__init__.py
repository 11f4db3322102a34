"""All cases, by topic. Each module holds one topic; the cases run in this order."""

from __future__ import annotations

from tests.compatibility.differential.cases import Topic
from tests.compatibility.differential.catalogue import (
    compaction,
    delete,
    election,
    errors,
    leases,
    limits,
    locks,
    maintenance,
    put,
    ranges,
    txn,
    txn_compare,
    watch,
)

TOPICS: tuple[Topic, ...] = (
    ranges.TOPIC,
    put.TOPIC,
    delete.TOPIC,
    txn.TOPIC,
    txn_compare.TOPIC,
    compaction.TOPIC,
    leases.TOPIC,
    watch.TOPIC,
    maintenance.TOPIC,
    locks.TOPIC,
    election.TOPIC,
    errors.TOPIC,
    limits.TOPIC,
)
CASES = tuple(case for topic in TOPICS for case in topic.cases)
