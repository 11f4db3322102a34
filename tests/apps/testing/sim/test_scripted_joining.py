"""A member joins while others have not applied its `member add`, and respond with an outdated list of members."""

from contextlib import contextmanager

import pytest

from trimaran.api import messages as pb
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.failure import NodeRemovedError
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.script import scripted


@contextmanager
def cluster_and_follower(**settings):
    with scripted(strict_reconfig_check=False, **settings) as cluster:
        yield cluster, cluster.followers()[0]


def add(cluster, host, *, ask_first):
    cluster.run(seconds=1)  # an ID derives from the URL and the current second
    request = pb.MemberAddRequest(peerURLs=[peer_url(host.address)], isLearner=True)
    added = cluster.rpc("Cluster/MemberAdd", request)
    members = sorted(added.members, key=lambda each: ask_first.id != each.ID)
    host.id = added.member.ID
    if cluster.world.auto_join is None:
        host.initial_cluster = ",".join(f"{each.name or host.name}={each.peerURLs[0]}" for each in members)
    return host


def assert_joins(cluster, host):
    cluster.wait_in_service(host)
    assert host.member.id == cluster.members()[host.name].ID == host.id


def test_member_joins_although_a_follower_does_not_know_of_it():
    with cluster_and_follower() as (cluster, lagging):
        cluster.hang_disk(lagging)
        new = add(cluster, cluster.new_host(), ask_first=lagging)
        cluster.launch(new)
        assert_joins(cluster, new)
        assert new.id not in lagging.member.machine.members


@pytest.mark.parametrize("auto_join", [False, True])
def test_member_joins_although_a_follower_hangs(auto_join, monkeypatch):
    monkeypatch.setattr("trimaran_server.autojoin.engine.ROUND_S", 1.0)  # as if the offer came late in its round
    with cluster_and_follower(auto_join=auto_join) as (cluster, paused):
        cluster.pause(paused)
        new = add(cluster, cluster.new_host(), ask_first=paused)
        cluster.launch(new)
        assert_joins(cluster, new)


def test_member_asks_again_if_it_reaches_only_a_lagging_follower():
    with cluster_and_follower() as (cluster, lagging):
        cluster.hang_disk(lagging)
        new = add(cluster, cluster.new_host(), ask_first=lagging)
        cluster.partition(new, lagging)
        cluster.launch(new)
        assert "the cluster has 3" in cluster.wait_for_event(new, "join_delayed")["reason"]
        cluster.heal()
        assert_joins(cluster, new)


def test_replacement_joins_although_a_follower_lists_its_predecessor():
    with cluster_and_follower() as (cluster, lagging):
        new = cluster.add_member(learner=True)
        cluster.start(new)
        cluster.run_until(lambda: lagging.member.machine.members.get(new.id).published)
        cluster.hang_disk(lagging)
        cluster.wipe(new)
        cluster.remove_member(new)
        cluster.launch(add(cluster, new, ask_first=lagging))
        assert_joins(cluster, new)


def launch_while_only_one_responds(cluster, new, first):
    for host in cluster.hosts:
        if host not in (new, first):
            cluster.pause(host, seconds=0.2)
    cluster.launch(new)


@pytest.mark.parametrize("auto_join", [False, True])
def test_member_that_was_added_twice_does_not_take_the_removed_id(auto_join):
    with cluster_and_follower(auto_join=auto_join) as (cluster, lagging):
        new = cluster.add_member(learner=True)
        cluster.hang_disk(lagging)
        cluster.remove_member(new)
        launch_while_only_one_responds(cluster, add(cluster, new, ask_first=lagging), lagging)
        assert_joins(cluster, new)


def test_member_that_gets_a_removed_id_from_the_only_reachable_follower_stops_later():
    with cluster_and_follower() as (cluster, lagging):
        new = cluster.add_member(learner=True)
        cluster.hang_disk(lagging)
        cluster.remove_member(new)
        add(cluster, new, ask_first=lagging)
        cluster.partition(new, lagging, seconds=10)
        cluster.launch(new)
        assert isinstance(cluster.wait_for_error(new), NodeRemovedError)


def test_automatic_join_does_not_take_an_id_that_has_moved_to_another_url():
    with cluster_and_follower(auto_join=True) as (cluster, lagging):
        new = cluster.add_member(learner=True)
        moved_id = new.id
        cluster.hang_disk(lagging)
        cluster.rpc("Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=moved_id, peerURLs=[peer_url("elsewhere")]))
        launch_while_only_one_responds(cluster, new, lagging)
        assert_joins(cluster, new)
        assert new.id != moved_id


def test_removed_member_is_refused_although_a_follower_lists_it():
    with cluster_and_follower() as (cluster, lagging):
        new = add(cluster, cluster.new_host(), ask_first=lagging)
        cluster.run_until(lambda: new.id in lagging.member.machine.members)
        cluster.hang_disk(lagging)
        cluster.remove_member(new)
        cluster.launch(new)
        assert "names 4 members, but the cluster has 3" in str(cluster.wait_for_error(new))


def test_wiped_member_rejoins_automatically_although_a_follower_missed_its_first_start():
    with cluster_and_follower(members=5, auto_join=True) as (cluster, lagging):
        new = cluster.add_member(learner=True)
        first_id = new.id
        cluster.hang_disk(lagging)
        cluster.start(new)
        cluster.wipe(new)
        launch_while_only_one_responds(cluster, new, lagging)
        assert_joins(cluster, new)
        assert new.id != first_id


@pytest.mark.parametrize("witnesses_vanish", [False, True])
def test_wiped_member_is_refused_although_a_follower_missed_its_first_start(witnesses_vanish):
    with cluster_and_follower() as (cluster, lagging):
        new = add(cluster, cluster.new_host(), ask_first=lagging)
        cluster.run_until(lambda: new.id in lagging.member.machine.members)
        cluster.hang_disk(lagging)
        cluster.start(new)
        cluster.wipe(new)
        cluster.forget_events()
        cluster.launch(new)
        if witnesses_vanish:
            cluster.wait_for_event(new, "join_delayed")
            cluster.partition(new, lagging)
        assert "was started before, but its data is missing" in str(cluster.wait_for_error(new))
        assert not cluster.events(new, "joining")
        assert not lagging.member.machine.members.get(new.id).published


@pytest.mark.parametrize("members_vanish", [False, True])
def test_member_that_was_never_added_is_refused(members_vanish):
    with scripted() as cluster:
        new = cluster.new_host()
        new.initial_cluster += f",{new.name}={peer_url(new.address)}"
        cluster.launch(new)
        if members_vanish:
            cluster.wait_for_event(new, "join_delayed")
            cluster.isolate(new)
        error = cluster.wait_for_error(new)
        assert isinstance(error, ConfigError)
        assert "names 4 members, but the cluster has 3" in str(error)
