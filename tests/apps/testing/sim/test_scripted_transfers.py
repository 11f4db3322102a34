"""The liveness checks assume that a simulated link without a fault delivers a snapshot in a few simulated seconds."""

from dataclasses import replace

from trimaran.runtime.cluster.transfer import PART_BYTES
from trimaran_testing.sim.script import MILD, scripted


def test_snapshot_of_several_parts_is_not_delayed_for_each_part():
    with scripted(weather=replace(MILD, stream_bytes_per_s=1_000), strict_reconfig_check=False) as cluster:
        cluster.put(b"k", b"v" * 3 * PART_BYTES)
        cluster.start(cluster.add_member(learner=True))
        assert cluster.wait_for_event(cluster.leader(), "snapshot_begun")["bytes"] > 3 * PART_BYTES
        assert 2 < cluster.wait_for_event(cluster.leader(), "snapshot_sent")["seconds"] < 3
