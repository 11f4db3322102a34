"""The stored records place unknown writes, and never make a wrong history pass."""

from tests.apps.testing.sim.histories import delete, history, kv, put, read
from trimaran.api import messages as pb
from trimaran.mvcc.revision import Revision
from trimaran_testing.sim.hindsight import narrowed
from trimaran_testing.sim.history import CallOutcome
from trimaran_testing.sim.linearizability import check
from trimaran_testing.sim.verdict import Verdict


def record(revision, value, version):
    wire = pb.KeyValue(key=b"k", value=value, create_revision=2, mod_revision=revision, version=version)
    return Revision(revision, 0, b"k", 2, version, 0, False, wire.SerializeToString())


STORED = [record(2, b"a", 1), record(3, b"c", 2), Revision(4, 0, b"k", 0, 0, 0, True, b"")]
WRITES = [put(1, 2, b"a", 2), put(3, None, b"b"), put(4, None, b"c"), delete(5, None, 0), delete(6, None, 0)]


def test_each_revision_gets_one_unknown_write_and_the_others_count_as_failed():
    found = narrowed(history([*WRITES, read(7, 8, None, 4)]), STORED)
    assert [(each.outcome, each.revision) for each in found.operations[1:5]] == [
        (CallOutcome.FAILED, 0),
        (CallOutcome.UNKNOWN, 3),
        (CallOutcome.UNKNOWN, 4),
        (CallOutcome.FAILED, 0),
    ]
    assert check(found) == Verdict()


def test_a_stale_read_still_has_no_order():
    stale = history([*WRITES, read(7, 8, None, 4), read(9, 10, kv(b"a", 1, 2), 2)])
    assert check(narrowed(stale, STORED)).violations
