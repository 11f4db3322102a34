"""Keys: the page shows the member's keys, now and at older revisions; a key's history; and a diff of any two values."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.plugins.pages.console.browser import Page
from tests.plugins.pages.console.conftest import Opener
from tests.plugins.pages.console.gateway import Gateway
from tests.plugins.pages.console.world import LIMITS, LIMITS_THEN, furnish
from tests.servers import Server, running, trimaran

pytestmark = pytest.mark.long

LISTED = """[...document.querySelectorAll('[data-view=keys] .split > div:first-child tbody tr td:first-child')]
  .map((each) => each.innerText)"""


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(trimaran(tmp_path_factory.mktemp("member"), "--storage", "memory")) as server:
        furnish(Gateway(server.url))
        yield server


def listed(page: Page) -> list[str]:
    keys: list[str] = page.run(LISTED)
    return keys


def until_listed(page: Page, keys: list[str]) -> None:
    page.until(f"JSON.stringify({LISTED}) === JSON.stringify({json.dumps(keys)})")


def slide(page: Page, revision: int) -> None:
    """Set the value and send the event, as dragging the slider does."""
    page.run(
        f"(() => {{ const slider = document.querySelector('input[type=range]'); slider.value = {revision};"
        " slider.dispatchEvent(new Event('input', {bubbles: true})); })()"
    )


def test_keys_are_listed_by_folder_and_by_prefix(member: Server, open_page: Opener) -> None:
    page = open_page(member.url, "keys")
    until_listed(page, ["/config/ …", "/election/ …", "/flags/ …", "/services/ …", "/sessions/ …", "motd"])
    page.click("/config/ …", "main button")
    until_listed(page, [f"/config/{name}/ …" for name in ("billing", "mail", "search", "web")])
    assert page.run("document.querySelector('input[name=prefix]').value") == "/config/"
    page.click("Up")
    page.run("document.querySelector('input[name=folders]').click()")
    page.fill("input[name=prefix]", "/config/b")
    page.press("Enter")
    until_listed(page, ["/config/billing/limits.json", "/config/billing/replicas"])


def test_a_binary_prefix_is_typed_with_escapes(member: Server, open_page: Opener) -> None:
    page = open_page(member.url, "keys")
    page.until("!!document.querySelector('input[name=prefix]')")
    page.run("document.querySelector('input[name=prefix-escapes]').click()")
    page.fill("input[name=prefix]", r"/sessions/\xfe")
    page.press("Enter")
    until_listed(page, ["hex 2f 73 65 73 73 69 6f 6e 73 2f fe 00 01"])


def test_the_slider_shows_an_earlier_revision(member: Server, gateway: Gateway, open_page: Opener) -> None:
    before = gateway.put(b"/slid/kept", b"one")
    gateway.put(b"/slid/late", b"x")
    gateway.put(b"/slid/kept", b"two")
    newest = gateway.delete(b"/slid/late")
    page = open_page(member.url, "keys")
    page.fill("input[name=prefix]", "/slid/")
    page.press("Enter")
    until_listed(page, ["/slid/kept"])
    page.until(f"document.querySelector('input[type=range]').max === '{newest}'")
    page.click("/slid/kept", "main button")
    page.until_text("two", ".value")
    slide(page, before + 2)
    until_listed(page, ["/slid/kept", "/slid/late"])
    slide(page, before)
    until_listed(page, ["/slid/kept"])
    page.until_text("one", ".value")
    page.until_text(f"as of revision {before}", "#seen")
    slide(page, before - 1)
    until_listed(page, [])
    page.until_text("There is no such key at this revision.")
    page.click("Now")
    until_listed(page, ["/slid/kept"])
    page.until_text("two", ".value")


def test_the_slider_works_with_the_keyboard(member: Server, gateway: Gateway, open_page: Opener) -> None:
    newest = gateway.put(b"/keyboard", b"x")
    page = open_page(member.url, "keys")
    page.until(f"document.querySelector('input[type=range]').max === '{newest}'")
    page.run("document.querySelector('input[type=range]').focus()")
    page.press("ArrowLeft")
    page.until_text(f"as of revision {newest - 1}", "#seen")


def test_the_history_of_a_key_and_the_diff_of_two_values_are_shown(member: Server, open_page: Opener) -> None:
    page = open_page(member.url, "keys")
    page.fill("input[name=prefix]", LIMITS.decode())
    page.press("Enter")
    page.click(LIMITS.decode(), "main button")
    page.until_text("3 changes", ".panel")
    page.until_text(LIMITS_THEN[-1].decode().splitlines()[2].strip(), ".value")
    assert lines(page, "added") == ['  "burst": 500,', '  "regions": ["eu", "us"]']
    assert lines(page, "removed") == ['  "burst": 400,', '  "regions": ["eu"]']
    page.run("document.querySelectorAll('.panel tbody tr')[2].querySelector('input[name=from]').click()")
    page.until("document.querySelectorAll('.diff .removed').length === 3")
    assert lines(page, "removed")[0] == '  "requests_per_s": 200,'


def lines(page: Page, kind: str) -> list[str]:
    found: list[str] = page.run(f"[...document.querySelectorAll('.diff .{kind} bdi')].map((each) => each.textContent)")
    return found


def test_a_history_extends_back_past_a_deletion(member: Server, gateway: Gateway, open_page: Opener) -> None:
    revisions = [gateway.put(b"/lives", b"first"), gateway.delete(b"/lives")]
    revisions += [gateway.put(b"/lives", b"second"), gateway.put(b"/lives", b"third"), gateway.delete(b"/lives")]
    gateway.put_many({b"/between/%d" % n: b"x" for n in range(300)})
    gateway.put(b"/lives", b"again")
    page = open_page(member.url, "keys")
    page.fill("input[name=prefix]", "/lives")
    page.press("Enter")
    page.click("/lives", "main button")
    page.until_text("6 changes", ".panel")
    shown = page.run("[...document.querySelectorAll('.panel tbody tr')].map((each) => each.dataset.revision)")
    assert [int(revision) for revision in shown[1:]] == revisions[::-1]
    what = page.run("[...document.querySelectorAll('.panel tbody tr')].map((each) => each.cells[4].innerText)")
    assert what == ["create", "delete", "put", "create", "delete", "create"]


def test_a_long_history_is_paginated(member: Server, gateway: Gateway, open_page: Opener) -> None:
    for n in range(100):
        gateway.put(b"/busy", b"value %d" % n)
    page = open_page(member.url, "keys")
    page.fill("input[name=prefix]", "/busy")
    page.press("Enter")
    page.click("/busy", "main button")
    page.until_text("changes so far", ".panel")
    rows, told = "document.querySelectorAll('.panel tbody tr').length", "document.querySelector('.panel').innerText"
    seen = page.run(rows)
    assert seen < 100
    while "changes so far" in page.text(".panel"):
        page.click("Older")
        page.until(f"{rows} > {seen} || !{told}.includes('so far')")
        seen = page.run(rows)
    assert seen == 100


def test_a_hundred_thousand_keys_are_browsable(gateway: Gateway, member: Server, open_page: Opener) -> None:
    gateway.put_many({b"/many/%02d/%05d" % (n % 40, n): b"x" for n in range(100_000)})
    page = open_page(member.url, "keys")
    page.fill("input[name=prefix]", "/many/")
    page.press("Enter")
    until_listed(page, [f"/many/{n:02d}/ …" for n in range(40)])
    page.until_text("100,000 keys in total")
    page.click("/many/07/", "main button")
    page.until_text("2,500 keys in total")
    first = listed(page)
    assert first == [f"/many/07/{n:05d}" for n in range(7, 7 + 40 * 50, 40)]
    page.click("Next")
    page.until_text("page 2")
    assert listed(page)[0] == f"/many/07/{7 + 40 * 50:05d}"
    page.click("Previous")
    page.until_text("page 1")
    until_listed(page, first)


def test_compacted_revisions_are_excluded_from_the_slider_with_a_notice(
    tmp_path_factory: pytest.TempPathFactory, open_page: Opener
) -> None:
    with running(trimaran(tmp_path_factory.mktemp("compacted"), "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        gateway.put(b"old", b"kept through the compaction")
        for n in range(10):
            gateway.put(b"other", b"%d" % n)
        compacted = int(gateway.put(b"other", b"last"))
        gateway.put(b"other", b"after")
        gateway.call("kv/compaction", revision=str(compacted))
        page = open_page(server.url, "keys")
        page.until(f"document.querySelector('input[type=range]').min === '{compacted}'")
        page.click("old", "main button")
        page.until_text("1 change\n", ".panel")
        page.until_text("kept through the compaction", ".panel tbody")
        # Another client compacts while the page is open: the page shows the server's error, and what to do.
        slide(page, compacted)
        page.until_text(f"as of revision {compacted}", "#seen")
        gateway.call("kv/compaction", revision=str(compacted + 1))
        page.click("Show")
        page.until_text("required revision has been compacted")
        page.until_text("choose a newer revision")
