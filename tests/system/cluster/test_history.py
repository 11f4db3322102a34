"""The checks of a real cluster's record that the simulator does not have; those it has are tested in tests/apps/testing/sim."""

from __future__ import annotations

import pytest

from tests.system.cluster.history import check_members_forward
from trimaran_client.data.requests import Get
from trimaran_client.data.values import RangePage
from trimaran_testing.sim.history import Recorder


def test_revision_regression_is_detected() -> None:
    recorder = Recorder()
    for at, (member, revision) in enumerate([(1, 5), (2, 3), (1, 5)]):
        operation = recorder.invoke(0, member, Get(b"k", serializable=True), at)
        recorder.ok(operation, at, revision, RangePage(0, (), 0))
    check_members_forward(recorder.history())
    recorder.ok(recorder.invoke(0, 1, Get(b"k", serializable=True), 9), 9, 4, RangePage(0, (), 0))
    with pytest.raises(AssertionError, match="went back from revision 5"):
        check_members_forward(recorder.history())
