"""One of the two links between members drops everything, as when a firewall forgets a connection."""

import pytest

from trimaran.api import messages as pb
from trimaran_testing.sim.script import scripted


@pytest.mark.parametrize("phase_s", [0.0, 0.2, 0.4])
@pytest.mark.parametrize("direction", ["to the leader", "from the leader"])
def test_renewal_does_not_wait_for_a_silent_second_link_to_close(direction, phase_s):
    with scripted() as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        cluster.run(seconds=3 + phase_s)
        lease = cluster.rpc("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600))
        sender, receiver = (follower, leader) if direction == "to the leader" else (leader, follower)
        _, second = (link for link in sender.links if link.is_lossy and link.remote == receiver.address)
        second.other.arrive = lambda _packet: None
        call = cluster.send_rpc("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=lease.ID), follower)
        cluster.run_until(lambda: call.responses)
        assert second.is_open
        call.cancel()
