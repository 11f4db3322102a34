"""Members: the leader, the term, and how far each member is behind, also after the leader was lost."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.plugins.pages.console.browser import Page
from tests.plugins.pages.console.conftest import Opener
from tests.plugins.pages.console.gateway import Gateway, Refused
from tests.system.cluster.harness import Cluster, cluster_of

pytestmark = pytest.mark.long

#: {member: [role, term, applied]}
TABLE = """Object.fromEntries([...document.querySelectorAll('tr[data-member]')].map((each) =>
  [each.dataset.member, [1, 2, 4].map((n) => each.cells[n]?.innerText ?? '')]))"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with cluster_of(3) as running:
        yield running


def gateway_of(cluster: Cluster, name: str) -> Gateway:
    return Gateway(f"http://{cluster.members[name].address}")


def roles(page: Page) -> dict[str, str]:
    return {name: reported[0] for name, reported in page.run(TABLE).items()}


def test_the_members_are_shown_with_leader_term_and_lag(cluster: Cluster, open_page: Opener) -> None:
    leader = cluster.wait_leader()
    name = cluster.followers()[0]
    gateway = gateway_of(cluster, name)
    gateway.put(b"a", b"b")
    page = open_page(gateway.url, "members")
    page.until_text(f"Leader is {leader}", "#leader")
    assert roles(page) == {each: "leader" if each == leader else "follower" for each in cluster.members}
    revision = gateway.put(b"a", b"c")
    cluster.wait_applied(revision)
    page.until(f"Object.values({TABLE}).every((told) => told[1] === Object.values({TABLE})[0][1])")
    status = gateway.call("maintenance/status")
    page.until(
        f"Object.values({TABLE}).every((told) => Number(told[2].replaceAll(',', '')) >= {status['raftAppliedIndex']})"
    )
    assert page.run(TABLE)[name][1] == status["raftTerm"]


def test_a_killed_leader_and_its_successor_are_shown(cluster: Cluster, open_page: Opener) -> None:
    old = cluster.wait_leader()
    survivor = cluster.followers()[0]
    page = open_page(f"http://{cluster.members[survivor].address}", "members")
    page.until_text(f"Leader is {old}", "#leader")
    term = int(page.run(TABLE)[old][1])
    cluster.kill(old)
    new = cluster.wait_leader()
    page.until_text(f"Leader is {new}", "#leader")
    page.until(f"{TABLE}['{old}'][0] === 'unreachable'")
    page.until_text("possibly due to connection lost")
    assert int(page.run(TABLE)[new][1]) > term
    cluster.heal()
    page.until(f"{TABLE}['{old}'][0] === 'follower'")


def test_a_banner_reports_lost_members_in_other_views(cluster: Cluster, open_page: Opener) -> None:
    page = open_page(gateway_of(cluster, "m1").url, "watch")
    cluster.kill("m3")
    page.until_text("Member m3 is unreachable.", "#notice")
    cluster.kill("m2")
    page.until_text("Members m2, m3 are unreachable.", "#notice")
    page.until_text("There is no leader", "#notice")
    cluster.heal()
    page.until("document.querySelector('#notice').hidden")


def test_a_stopped_member_is_reported_and_the_page_recovers_automatically(cluster: Cluster, open_page: Opener) -> None:
    name = cluster.followers()[0]
    page = open_page(f"http://{cluster.members[name].address}", "members")
    page.until_text("Leader is", "#leader")
    cluster.kill(name)
    page.until_text("this member is not responding")
    page.until_text("keeps retrying", "#notice")
    cluster.heal()
    page.until_text("Leader is", "#leader")


def test_a_members_status_is_requested_through_another_member(cluster: Cluster) -> None:
    name, other = cluster.followers()
    gateway = gateway_of(cluster, name)
    asked = str(cluster.members[other].id)
    status = gateway.call("maintenance/status", {"grpc-metadata-trimaran-member": asked})
    assert status["header"]["member_id"] == asked
    assert status["leader"] == gateway.call("maintenance/status")["leader"]


@pytest.mark.parametrize("asked", ["1", "nobody", "-1", "9" * 30])
def test_the_status_of_an_unknown_member_is_refused(cluster: Cluster, asked: str) -> None:
    with pytest.raises(Refused, match="member not found"):
        gateway_of(cluster, "m1").call("maintenance/status", {"grpc-metadata-trimaran-member": asked})
