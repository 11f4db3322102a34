"""`--initial-cluster-state auto`: each member keeps the same settings for every start."""

from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.runtime.base.config import AUTO, NEW
from trimaran.runtime.failure import NodeRemovedError
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.script import scripted


def wait_until_waiting(cluster, host, text):
    cluster.run_until(lambda: any(text in each["reason"] for each in cluster.events(host, "waiting_to_join")))


def test_new_cluster_waits_for_all_members():
    with scripted(auto_join=True, start=False) as cluster:
        m0, m1, m2 = cluster.hosts
        expected = {host.name: host.id for host in cluster.hosts}
        cluster.launch(m0, m1)
        wait_until_waiting(cluster, m0, "m2 does not respond")
        cluster.run(seconds=10)
        assert not cluster.events(m0, "bootstrapped")
        assert any("m2" in each["reason"] for each in cluster.events(m0, "member_not_asked"))
        cluster.start(m2)
        assert {name: member.ID for name, member in cluster.members(m2).items()} == expected


def test_new_cluster_forms_once_a_misconfigured_founder_is_corrected():
    with scripted(auto_join=True, start=False) as cluster:
        m0, m1, m2 = cluster.hosts
        # The second setting loads the plugin that responds to join requests.
        cluster.configure(m2, initial_cluster_state=NEW, remove_dead_members_after=3600)
        cluster.launch(m0, m1, m2)
        for host in (m0, m1):
            wait_until_waiting(cluster, host, "or not --initial-cluster-state auto")
        cluster.crash(m2)
        cluster.configure(m2, initial_cluster_state=AUTO, remove_dead_members_after=0)
        cluster.launch(m2)
        cluster.wait_in_service(m0, m1, m2)
        assert cluster.members(m2).keys() == {"m0", "m1", "m2"}


def test_two_wiped_members_do_not_found_another_cluster():
    with scripted(auto_join=True) as cluster:
        m0, m1, m2 = cluster.hosts
        cluster.put(b"k", b"v", m2)
        cluster.crash(m2)
        cluster.wipe(m0, m1)
        cluster.launch(m0, m1)
        cluster.forget_events()
        wait_until_waiting(cluster, m0, "m2 does not respond")
        cluster.launch(m2)
        for host in (m0, m1):
            wait_until_waiting(cluster, host, "no leader")
            assert not cluster.events(host, "bootstrapped")


def test_live_member_is_not_displaced_by_one_of_the_same_name():
    with scripted(auto_join=True) as cluster:
        before = cluster.members()
        twin = cluster.new_host("m1", initial_cluster=f"m0={peer_url('m0')},m2={peer_url('m2')}")
        stranger = cluster.new_host(initial_cluster_token="another")
        cluster.launch(twin, stranger)
        wait_until_waiting(cluster, twin, f"{before['m1'].ID:x}")
        wait_until_waiting(cluster, stranger, "--initial-cluster-token")
        cluster.run(seconds=10)
        assert cluster.members() == before


def test_cluster_grows_to_five_and_shrinks_to_three_but_no_further():
    with scripted(auto_join=True, remove_dead_members_after=5) as cluster:
        m0, _, m2 = cluster.hosts
        m3, m4 = cluster.new_host(), cluster.new_host()
        cluster.start(m3, m4)
        assert [member.isLearner for member in cluster.members(m3).values()] == [False] * 5

        def wait_until_removed(host):
            cluster.crash(host)
            cluster.run_until(lambda: host.id not in m0.member.machine.members)

        wait_until_removed(m4)
        wait_until_removed(m3)
        learner = cluster.new_host(learner_policy=LearnerPolicy(LearnerMode.READ_ONLY))
        cluster.start(learner)
        assert cluster.members()[learner.name].isLearner
        cluster.crash(m2)
        cluster.put(b"k", b"v")
        wait_until_removed(learner)
        cluster.run(seconds=10)
        assert cluster.members().keys() == {"m0", "m1", "m2"}
        cluster.start(m2)
        # m3 learns that it was removed, stops, and joins again at its next start.
        cluster.launch(m3)
        assert isinstance(cluster.wait_for_error(m3), NodeRemovedError)
        cluster.start(m3)
        assert cluster.events(m3, "old_data_discarded")
        assert cluster.get(b"k", m3) == b"v"


def test_member_takes_the_place_that_was_added_for_it():
    with scripted(members=1, auto_join=True) as cluster:
        added = cluster.add_member()  # as a voter: now there is no quorum without it
        added_id = added.id
        cluster.start(added)
        assert added_id == cluster.members()[added.name].ID


def test_founder_that_never_started_is_replaced_although_the_others_list_it_under_another_name():
    """Discovery by DNS gives the other members numbers as names."""
    with scripted(auto_join=True, start=False) as cluster:
        m0, m1, m2 = cluster.hosts
        for host in (m0, m1):
            cluster.configure(
                host, initial_cluster=host.initial_cluster.replace("m2=", "0="), initial_cluster_state=NEW
            )
        cluster.start(m0, m1)
        for host in (m0, m1):
            cluster.stop(host)
            cluster.configure(host, initial_cluster_state=AUTO)
            cluster.start(host)
        cluster.start(m2)
        assert cluster.members().keys() == {"m0", "m1", "m2"}
