"""The overview shows the findings of `trimaran doctor` and the state of the backup, but only to admins."""

import json

import pytest
from click.testing import CliRunner

from tests.plugins.pages.console.gateway import Gateway, Refused
from tests.plugins.pages.console.world import READER_PASSWORD, ROOT_PASSWORD, appoint
from tests.servers import running, trimaran
from tests.system.cluster.harness import cluster_of
from trimaran_cli import main

pytestmark = pytest.mark.long


def test_findings_are_those_of_doctor(member, gateway, open_page):
    own = gateway.call("maintenance/status")["header"]["member_id"]
    gateway.call("maintenance/alarm", action="ACTIVATE", memberID=own, alarm="NOSPACE")
    printed = CliRunner().invoke(main, ["doctor", "--endpoints", member.url]).output
    page = open_page(member.url)
    page.until_text("NOSPACE", "#health")
    assert page.text(".finding").split() == printed.partition("\n\n")[0].replace("`", "").split()
    assert "Continuous backup is off" in page.text("#health")


def test_findings_need_no_quorum():
    with cluster_of(2, memory=True) as cluster:
        cluster.kill("m2")
        response = Gateway(f"http://{cluster.members['m1'].address}").call("services/trimaran.Console/Health")
    assert "member m2 is down or unreachable" in [each["summary"] for each in json.loads(response["json"])["findings"]]


def test_only_admins_see_findings_and_backup(tmp_path, open_page):
    with running(trimaran(tmp_path, "--backup-url", str(tmp_path / "backup"))) as server:
        appoint(Gateway(server.url))
        for method in ("Health", "Trends"):
            with pytest.raises(Refused, match="user name is empty"):
                Gateway(server.url).call(f"services/trimaran.Console/{method}")
        for user, password, text in (
            ("carol", READER_PASSWORD, "needs admin permission"),
            ("root", ROOT_PASSWORD, "The backup was updated"),
        ):
            page = open_page(server.url, "overview")
            page.fill("input[name=user]", user)
            page.fill("input[name=password]", password)
            page.press("Enter")
            page.until_text(text, "#health")
            page.until_text("State size")
