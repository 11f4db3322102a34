"""Views that change while they are open: watches, remaining times of leases, alarms."""

from __future__ import annotations

import pytest

from tests.plugins.pages.console.conftest import Opener
from tests.plugins.pages.console.gateway import Gateway
from tests.servers import Server

pytestmark = pytest.mark.long

#: The rows of a watch, newest first: revision, kind of event, key, value.
ROWS = """[...document.querySelectorAll('[data-view=watch] tbody tr')]
  .map((each) => [1, 2, 3, 4].map((n) => each.cells[n].innerText))"""


def test_a_watch_shows_changes_as_they_happen(member: Server, gateway: Gateway, open_page: Opener) -> None:
    gateway.put(b"/seen/before", b"not shown")
    page = open_page(member.url, "watch")
    page.fill("input[name=prefix]", "/seen/")
    page.press("Enter")
    page.until_text("Watching, from revision")
    first = gateway.put(b"/seen/a", b"one")
    gateway.put(b"/elsewhere", b"not shown")
    gateway.put(b"/seen/a", b"two")
    last = gateway.delete(b"/seen/a")
    page.until("document.querySelectorAll('[data-view=watch] tbody tr').length === 3")
    assert page.run(ROWS) == [
        [str(last), "delete", "/seen/a", ""],
        [str(first + 2), "put", "/seen/a", "two"],
        [str(first), "create", "/seen/a", "one"],
    ]
    page.click("Stop")
    page.until_text("Stopped.")
    gateway.put(b"/seen/a", b"three")
    page.click("Watch", "form button")
    page.until_text("Watching, from revision")
    assert page.run(ROWS) == []


def test_leases_count_down_and_list_their_keys(member: Server, gateway: Gateway, open_page: Opener) -> None:
    lease = gateway.grant(600)
    gateway.put(b"/held/key", b"x", lease)
    page = open_page(member.url, "leases")
    page.until_text("/held/key")
    row = f"document.querySelector('[data-lease=\"{lease:x}\"]')"
    assert page.run(f"{row}.querySelector('progress').max") == 600
    left = page.run(f"{row}.querySelector('progress').value")
    assert 0 < left <= 600
    # The page counts down between two responses: the value falls by less than a second at a time.
    page.until(f"{row}.querySelector('progress').value < {left}")
    page.click("/held/key", "main button")
    page.until_text("/held/key", ".panel")
    gateway.call("lease/revoke", ID=str(lease))
    page.click("Leases", "nav button")
    page.until(f"document.querySelector('[data-view=leases] table') && {row} === null")


def test_many_leases_are_paginated(member: Server, gateway: Gateway, open_page: Opener) -> None:
    for n in range(60):
        gateway.grant(900, 70_000 + n)
    page = open_page(member.url, "leases")
    page.until("document.querySelectorAll('tr[data-lease]').length === 25")
    first = page.run("document.querySelector('tr[data-lease]').dataset.lease")
    page.click("Next")
    page.until(f"document.querySelector('tr[data-lease]').dataset.lease !== '{first}'")
    page.click("Previous")
    page.until(f"document.querySelector('tr[data-lease]').dataset.lease === '{first}'")


def test_alarms_are_shown_in_every_view(member: Server, gateway: Gateway, open_page: Opener) -> None:
    page = open_page(member.url, "alarms")
    page.until_text("No alarms.")
    own = gateway.call("maintenance/status")["header"]["member_id"]
    gateway.call("maintenance/alarm", action="ACTIVATE", memberID=own, alarm="NOSPACE")
    page.until_text("NOSPACE")
    page.until_text("The quota is reached")
    page.until("document.querySelector('.badge').innerText === '1' && !document.querySelector('.badge').hidden")
    page.click("Keys", "nav button")
    page.until_text("A NOSPACE alarm is active.", "#notice")
    page.click("See Alarms", "#notice a")
    gateway.call("maintenance/alarm", action="DEACTIVATE", memberID=own, alarm="NOSPACE")
    page.until_text("No alarms.")
    page.until("document.querySelector('#notice').hidden")
    page.until("document.querySelector('.badge').hidden")
