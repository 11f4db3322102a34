"""The overview: the first page, with charts of the member's work."""

from __future__ import annotations

import json
import re
import urllib.error
import urllib.request

import pytest

from tests.plugins.pages.console.conftest import BLANK, Opener
from tests.plugins.pages.console.gateway import Gateway
from tests.servers import Server
from tests.system.cluster.harness import wait_for

pytestmark = pytest.mark.long

#: {title of a chart: its values as text}
CHARTS = """Object.fromEntries([...document.querySelectorAll('.chart svg')].map((each) =>
  each.getAttribute('aria-label').split(': ')))"""


def test_the_charts_show_current_activity(member: Server, gateway: Gateway, open_page: Opener) -> None:
    page = open_page(member.url)
    page.until_text("Leader is default")
    page.until_text("State size")
    assert page.run("document.querySelector('[aria-current]').innerText") == "Overview"
    assert set(page.run(CHARTS)) == {
        "Requests", "Latency", "State size", "Member lag, in log entries", "Watches", "Leases", "Leader changes",
    }  # fmt: skip
    gateway.call("lease/grant", TTL=600)
    page.until(f"{CHARTS}['Leases'] === 'granted 1'")
    for number in range(20):
        gateway.put(b"k", b"%d" % number)
    page.until("document.querySelectorAll('.chart .line')[1].getAttribute('d').split(' ').length > 1")
    page.until(f"{CHARTS}['Latency'].includes(' ms')")
    assert page.run(CHARTS)["Member lag, in log entries"] == "default 0"


def test_request_latency_is_shown_with_the_default_metrics(member: Server, gateway: Gateway, open_page: Opener) -> None:
    page = open_page(member.url)

    def shows_both() -> bool:
        gateway.put(b"k", b"v")
        gateway.get(b"k")
        return bool(re.search(r"reads p99 [\d.]+ m?s.*writes p99 [\d.]+ m?s", page.run(CHARTS).get("Latency", "")))

    wait_for("the latency of reads and writes", shows_both)


def test_readings_are_kept_while_another_view_is_shown(member: Server, open_page: Opener) -> None:
    page = open_page(member.url, "overview")
    points = "document.querySelector('[aria-label^=\"Member lag\"] .line')?.getAttribute('d').split(' ').length"
    page.until(f"{points} >= 2")
    page.click("Leases", "nav button")
    page.until("!document.querySelector('.chart')")
    page.click("Overview", "nav button")
    page.until(f"{points} >= 3")


def test_charts_have_labelled_axes_and_plain_numbers(member: Server, open_page: Opener) -> None:
    page = open_page(member.url)
    drawn = page.run("""(async () => {
      const [{ chart }, units] = await Promise.all([import('/console/charts.js'), import('/console/units.js')]);
      const texts = (figure, selector) => [...figure.querySelectorAll(selector)].map((each) => each.textContent);
      const end = new Date(2030, 0, 1, 12, 2).getTime();
      return [['SECONDS', 0.24], ['SECONDS', 3.456], ['RATE', 12345.6], ['BYTES', 3e6], ['COUNT', 0]].map(([unit, value]) => {
        const series = [{ name: '', values: [0, value] }];
        const figure = chart({ title: '', times: [end - 120000, end], unit: units[unit], series });
        return [...texts(figure, 'strong'), ...texts(figure, '.value-label'), texts(figure, '.time-label').join(' ')];
      });
    })()""")
    assert {each.pop() for each in drawn} == {"12:00:00 12:01:00 12:02:00"}
    assert drawn == [
        ["240 ms", "0 ms", "200 ms", "400 ms"],
        ["3.46 s", "0 ms", "2 s", "4 s"],
        ["12,346/s", "0/s", "10,000/s", "20,000/s"],
        ["2.9 MiB", "0 B", "2.0 MiB", "4.0 MiB"],
        ["0", "0", "1", "2"],
    ]


def test_the_root_redirects_browsers_but_not_programs(member: Server, open_page: Opener) -> None:
    page = open_page(BLANK)
    page.requests.clear()
    page.go(f"{member.url}/")
    page.until_text("Leader is default")
    assert page.run("location.pathname") == "/console"
    with pytest.raises(urllib.error.HTTPError, match="404") as raised:
        urllib.request.urlopen(f"{member.url}/")
    raised.value.close()


def test_charts_show_requests_from_before_the_page_opened(member: Server, gateway: Gateway, open_page: Opener) -> None:
    def has_earlier_reading() -> bool:
        readings = json.loads(gateway.call("services/trimaran.Console/Trends")["json"])
        return any(each["age_s"] > 1 for each in readings)  # the page skips one that is too recent for a rate

    wait_for("an earlier reading", has_earlier_reading)
    gateway.put(b"k", b"v")
    page = open_page(member.url)
    page.until_text("1 key at revision")
    assert page.run("document.querySelector('[aria-label^=Latency] .line-1').getAttribute('d')")
