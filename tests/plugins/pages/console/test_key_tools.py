"""Keys: links, search, creating and exporting."""

import base64
import json

import pytest

from tests.plugins.pages.console.gateway import Gateway
from tests.plugins.pages.console.world import LIMITS, READER_PASSWORD, appoint, furnish
from tests.servers import running, trimaran
from tests.system.cluster.harness import wait_for

pytestmark = pytest.mark.long

LISTED = "[...document.querySelectorAll('.split > div:first-child tbody td:first-child')].map((each) => each.innerText)"
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    flags = ("--storage", "memory", "--plugin-option", "pages.console.write=true")
    with running(trimaran(tmp_path_factory.mktemp("member"), *flags)) as server:
        yield server


def until_listed(page, keys):
    page.until(f"JSON.stringify({LISTED}) === JSON.stringify({json.dumps(keys)})")


def search(page, text):
    page.fill("input[name=search]", text)
    page.press("Enter")


@pytest.mark.parametrize("name", [b"plain", "a b&c=d#e?%41+ü".encode(), b"\xff\x00", MARKUP.encode()])
def test_the_url_of_a_key_opens_it_in_another_page(member, gateway, open_page, name):
    prefix = f"/linked/{name.hex()}/"
    gateway.put(prefix.encode() + name, b"found it")
    page = open_page(member.url, f"keys?prefix={prefix}")
    page.click("", "tbody button")
    page.until_text("found it", ".value")
    assert page.run("document.querySelector('h3.key a').href === location.href")
    other = open_page(member.url, page.run("location.hash.slice(1)"))
    other.until_text("found it", ".value")
    assert other.run("document.querySelector('input[name=prefix]').value") == prefix
    assert other.run("document.images.length") == 0


def test_a_url_can_name_a_revision_and_back_returns_to_it(member, gateway, open_page):
    gateway.put(b"/back/b", b"other")
    old = gateway.put(b"/back/a", b"old")
    newest = gateway.put(b"/back/a", b"new")
    page = open_page(member.url, f"keys?key=/back/a&revision={old}")
    page.until_text("old", ".value")
    page.until(f"document.querySelector('input[type=range]').max === '{newest}'")
    assert page.run("document.querySelector('input[type=range]').value") == str(old)
    page.click("/back/b", "main button")
    page.until_text("other", ".value")
    page.run("history.back()")
    page.until_text("old", ".value")
    page.click("Now")
    page.until_text("new", ".value")
    assert page.run("location.hash") == "#keys?key=/back/a"
    page.click("Up")
    page.click("Up")
    assert page.run("document.querySelector('input[name=prefix]').value") == ""


def test_a_link_survives_the_login_of_a_restricted_user(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        furnish(gateway)
        appoint(gateway)
        page = open_page(server.url, f"keys?key={LIMITS.decode()}")
        page.fill("input[name=user]", "carol")
        page.fill("input[name=password]", READER_PASSWORD)
        page.press("Enter")
        page.until_text("requests_per_s", ".value")
        until_listed(page, ["/config/billing/limits.json", "/config/billing/replicas"])
        assert "New key" not in page.text()
        assert page.text("#notice") == ""


def test_search_finds_names_and_values_across_batches_and_pages(member, gateway, open_page):
    gateway.put_many({b"/found/%04d" % n: b"x" for n in range(2500)})
    gateway.put_many({b"/found/deep/Needle": b"x", b"/found/hay": b"a NEEDLE \xfe", b"/outside/needle": b"x"})
    page = open_page(member.url, "keys?prefix=/found/")
    search(page, "needle")
    until_listed(page, ["/found/deep/Needle"])
    page.until_text("1 result in 2,502 keys")
    page.run("document.querySelector('input[name=values]').click()")
    until_listed(page, ["/found/deep/Needle", "/found/hay"])
    until_listed(open_page(member.url, page.run("location.hash.slice(1)")), ["/found/deep/Needle", "/found/hay"])
    page.run("document.querySelector('input[name=search-escapes]').click()")
    search(page, r"\xfe")
    until_listed(page, ["/found/hay"])
    search(page, "/11")
    until_listed(page, [f"/found/{n}" for n in range(1100, 1150)])
    page.click("Next")
    until_listed(page, [f"/found/{n}" for n in range(1150, 1200)])


def test_a_new_key_is_created_but_an_existing_one_is_not_overwritten(member, gateway, open_page):
    page = open_page(member.url, "keys?prefix=/made/")

    def create(value):
        page.click("New key")
        page.fill("input[name=new-key]", f"/made/{MARKUP}")
        page.run("document.querySelector('input[name=escapes]').click()")
        page.fill("textarea[name=new-value]", value)
        page.click("Create")

    create(MARKUP + r"\x00")
    until_listed(page, [f"/made/{MARKUP}"])
    page.until_text(MARKUP, ".value")
    assert page.run("document.images.length") == 0
    create("second")
    page.until_text("This key already exists.")
    assert gateway.get(f"/made/{MARKUP}".encode()) == MARKUP.encode() + b"\0"


@pytest.mark.parametrize("needle", ["", "7"])
def test_export_downloads_the_matching_keys_at_the_revision_shown(
    member, gateway, browser, open_page, tmp_path, needle
):
    prefix = f"/export{len(needle)}/"
    stored = {b"%s%03d" % (prefix.encode(), n): bytes([n, 255]) for n in range(250)}
    gateway.put_many(stored)
    page = open_page(member.url, f"keys?prefix={prefix}&search={needle}")
    page.until_text("now, at revision", "#seen")
    shown = gateway.put(f"{prefix}007".encode(), b"too late") - 1
    context = page.ask("Target.getTargetInfo")["targetInfo"]["browserContextId"]
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path), browserContextId=context)
    page.click("Export")
    expected = {key: value for key, value in stored.items() if needle.encode() in key}
    page.until_text(f"Exported {len(expected)} keys.")
    path = tmp_path / f"keys-revision-{shown}.json"
    wait_for("the download", lambda: list(tmp_path.iterdir()) == [path] and path.stat().st_size)
    kvs = json.loads(path.read_text())["kvs"]
    assert {base64.b64decode(kv["key"]): base64.b64decode(kv["value"]) for kv in kvs} == expected


def test_a_scan_reads_bounded_batches_when_large_values_follow_small_ones(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        gateway.put_many({b"%s%03d" % (letter, n): b"on" for letter in (b"a", b"c") for n in range(300)})
        for n in range(10):
            gateway.put(b"b%d" % n, bytes(1_000_000))
        batches = open_page(server.url, "users").run("""import('/console/search.js').then(async ({ scan }) => {
          const batches = [];
          for await (const { kvs } of scan(new Uint8Array(), null, '0', true)) {
            batches.push([kvs.length, JSON.stringify(kvs).length]);
          }
          return batches;
        })""")
    assert sum(keys for keys, _ in batches) == 610
    assert max(size for _, size in batches) <= 8 * 2**20
    assert max(keys for keys, _ in batches[-2:]) > 50, "batches grow again after the large values"
