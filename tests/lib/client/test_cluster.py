"""Listing and changing members through the client's `cluster` API."""

from __future__ import annotations

import anyio
import pytest

from tests.lib.client.ends import SOON_S, End
from tests.lib.client.own_ends import OwnEnd
from trimaran.api import messages as pb
from trimaran_client import Client, Cluster, LearnerMode, LearnerPolicy, Member, errors
from trimaran_client.calls.backend import Backend

pytestmark = pytest.mark.anyio

#: No member listens there; a member that is never started needs no more.
OTHER = "http://127.0.0.1:1"
ANOTHER = "http://127.0.0.1:2"


async def finish_change(own_end, client):
    """etcd 3.4 responds to a membership change before Raft knows that it is applied, and until then drops the next one.

    A later entry is applied only after that. See https://github.com/etcd-io/etcd/issues/14040.
    """
    if own_end.is_etcd:
        await client.put("barrier", b"")


async def test_members_are_listed(end: End) -> None:
    async with end.connect() as client:
        (member,) = await client.cluster.members()
        assert (member.name, member.is_learner, member.has_started) == ("default", False, True)
        assert member.id > 0
        assert all("://" in url for url in member.peer_urls)
        assert member.client_urls == (() if end.is_embedded else (end.url,))
        assert await client.cluster.members(linearizable=False) == (member,)
        assert (await client.maintenance.status()).member_id == member.id


async def test_learner_is_added_updated_and_removed(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        (first,) = await client.cluster.members()
        added = await client.cluster.add([OTHER], learner=True)
        assert added.member == Member(added.member.id, "", (OTHER,), (), is_learner=True)
        assert not added.member.has_started
        assert sorted(added.members, key=lambda each: each.name) == [added.member, first]
        assert set(await client.cluster.members()) == {added.member, first}

        await finish_change(own_end, client)
        moved = await client.cluster.update(added.member.id, [ANOTHER])
        assert [each.peer_urls for each in moved if each.id == added.member.id] == [(ANOTHER,)]
        await finish_change(own_end, client)
        assert await client.cluster.remove(added.member.id) == (first,)
        assert await client.cluster.members() == (first,)


async def test_invalid_membership_change_raises_a_specific_error(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        (first,) = await client.cluster.members()
        with pytest.raises(errors.MemberBadURLs):
            await client.cluster.add(["not a url"])
        with pytest.raises(errors.PeerURLExist):
            await client.cluster.add(first.peer_urls, learner=True)
        await finish_change(own_end, client)
        with pytest.raises(errors.MemberNotFound):
            await client.cluster.remove(77)
        await finish_change(own_end, client)
        with pytest.raises(errors.MemberNotFound):
            await client.cluster.update(77, [OTHER])
        await finish_change(own_end, client)
        with pytest.raises(errors.MemberNotFound):
            await client.cluster.promote(77)
        await finish_change(own_end, client)
        with pytest.raises(errors.MemberNotLearner):
            await client.cluster.promote(first.id)
        await finish_change(own_end, client)
        learner = (await client.cluster.add([OTHER], learner=True)).member
        with pytest.raises(errors.LearnerNotReady):
            await client.cluster.promote(learner.id)
        await finish_change(own_end, client)
        with pytest.raises(errors.TooManyLearners):
            await client.cluster.add([ANOTHER], learner=True)


async def test_single_peer_url_must_be_a_list(end: End) -> None:
    """A string is a sequence of strings, so each character would be treated as a URL."""
    async with end.connect() as client:
        with pytest.raises(TypeError, match=r"peer_urls='http://a:1'"):
            await client.cluster.add("http://a:1")
        with pytest.raises(TypeError, match=r"peer_urls='http://a:1'"):
            await client.cluster.update(1, "http://a:1")


async def test_members_can_be_listed_without_a_quorum(own_end: OwnEnd) -> None:
    """A second voter never starts, so the first cannot lead any more. Calls can choose whether they need a leader."""
    async with own_end.open() as client:
        await client.put("k", b"v")
        added = await client.cluster.add([OTHER])
        assert len(added.members) == 2
        assert set(await client.cluster.members(linearizable=False)) == set(added.members)
        with anyio.fail_after(SOON_S):
            await leader_lost(client)
            assert errors.NoLeader.text in (await client.maintenance.status()).errors
            with pytest.raises(errors.DeadlineExceeded):
                await client.using(timeout_s=0.2).get("k")
        await refused_without_a_leader(client)
        if own_end.is_etcd:  # 3.4 has no linearizable list of members
            assert set(await client.cluster.members()) == set(added.members)
        else:
            with anyio.fail_after(SOON_S), pytest.raises(errors.DeadlineExceeded):
                await client.using(timeout_s=0.2).cluster.members()


async def leader_lost(client: Client) -> None:
    """Wait until the member steps down, one election timeout after it last heard from the other."""
    while (await client.maintenance.status()).leader:
        await anyio.sleep(0.05)


async def refused_without_a_leader(client: Client) -> None:
    view = client.using(require_leader=True)
    with anyio.fail_after(SOON_S):
        with pytest.raises(errors.NoLeader):
            await view.get("k")
        with pytest.raises(errors.NoLeader):
            await view.get_prefix("k")
        with pytest.raises(errors.NoLeader):
            await view.put("k", b"v")
        with pytest.raises(errors.NoLeader):
            await view.lease_grant(60)


class Canned:
    """A backend that returns the same response to every request."""

    def __init__(self, response: bytes) -> None:
        self._response = response

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        return self._response


async def test_trimaran_learner_reports_its_policy() -> None:
    """docs/operating.md: a learner sends its policy when it starts; clients of etcd ignore the field."""
    listed = pb.MemberListResponse()
    policy = pb.LearnerPolicy(mode=pb.LearnerPolicy.STANDBY, lagMax=5, waitMs=900)
    listed.members.add(ID=7, name="m", peerURLs=[OTHER], isLearner=True, learnerPolicy=policy)
    backend: Backend = Canned(listed.SerializeToString())  # type: ignore[assignment]
    (member,) = await Cluster(backend).members()
    assert member.learner_policy == LearnerPolicy(LearnerMode.STANDBY, 5, 900)
