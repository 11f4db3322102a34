"""The overview: the first page, with charts of the member's work."""

from __future__ import annotations

import urllib.error
import urllib.request

import pytest

from tests.console.conftest import BLANK, Opener
from tests.console.gateway import Gateway
from tests.servers import Server

pytestmark = pytest.mark.long

#: {title of a chart: its values as text}
CHARTS = """Object.fromEntries([...document.querySelectorAll('.chart svg')].map((each) =>
  each.getAttribute('aria-label').split(': ')))"""


def test_the_charts_show_current_activity(member: Server, gateway: Gateway, open_page: Opener) -> None:
    page = open_page(member.url)
    page.until_text("Leader is default")
    assert page.run("document.querySelector('[aria-current]').innerText") == "Overview"
    assert set(page.run(CHARTS)) == {
        "Requests", "Latency", "State size", "Member lag, in log entries", "Watches", "Leases", "Leader changes",
    }  # fmt: skip
    gateway.call("lease/grant", TTL=600)
    page.until(f"{CHARTS}['Leases'] === 'granted 1'")
    for number in range(20):
        gateway.put(b"k", b"%d" % number)
    page.until("document.querySelectorAll('.chart .line')[1].getAttribute('points').split(' ').length > 1")
    page.until(f"{CHARTS}['Latency'].includes(' ms')")
    assert page.run(CHARTS)["Member lag, in log entries"] == "default 0"


def test_readings_are_kept_while_another_view_is_shown(member: Server, open_page: Opener) -> None:
    page = open_page(member.url, "overview")
    points = "document.querySelectorAll('.chart .line').item(5)?.getAttribute('points').split(' ').length"
    page.until(f"{points} >= 2")
    page.click("Leases", "nav button")
    page.until("!document.querySelector('.chart')")
    page.click("Overview", "nav button")
    page.until(f"{points} >= 3")


def test_the_root_redirects_browsers_but_not_programs(member: Server, open_page: Opener) -> None:
    page = open_page(BLANK)
    page.requests.clear()
    page.go(f"{member.url}/")
    page.until_text("Leader is default")
    assert page.run("location.pathname") == "/console"
    with pytest.raises(urllib.error.HTTPError, match="404"):
        urllib.request.urlopen(f"{member.url}/")
