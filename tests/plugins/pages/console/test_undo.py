"""Keys: times, and reverting."""

import json
import re
import time

import pytest

from tests.lib.support.typed_times import INVALID, NOW, VALID
from tests.lib.support.wrong_clock import member_with_setback
from tests.plugins.pages.console.gateway import Gateway, b64
from tests.servers import running, trimaran
from tests.system.cluster.harness import wait_for
from trimaran import errors, open_node_blocking

pytestmark = pytest.mark.long

MARKUP = b"<img src=x onerror=alert(1)>"
ROWS = "[...document.querySelectorAll('#revert tbody tr')].map((row) => [...row.cells].map((cell) => cell.innerText))"
HOLD_REVERT = """{
  const [send, released] = [window.fetch, new Promise((resolve) => { window.release = resolve; })];
  window.fetch = async (url, options) => {
    if (String(url).endsWith("/Revert")) { window.isHeld = true; await released; }
    return send(url, options);
  };
}"""


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    flags = ("--storage", "memory", "--plugin-option", "pages.console.write=true", "--max-txn-ops", "100")
    with running(trimaran(tmp_path_factory.mktemp("member"), *flags)) as server:
        yield server


def next_second():
    second = int(time.time()) + 1
    wait_for("the next second", lambda: time.time() >= second)


def go_to(page, text):
    page.fill("input[name=time]", text)
    page.press("Enter")


@pytest.mark.parametrize(("zone", "offset"), [("UTC", "Z"), ("Pacific/Marquesas", "-09:30")])
def test_the_time_of_a_change_shows_the_key_before_it_and_reverts_it(member, gateway, open_page, zone, offset):
    key = f"/timed/{zone}"
    good = gateway.put(key.encode(), b"good")
    gateway.put(key.encode() + b"2", b"other")
    next_second()
    gateway.put(key.encode(), b"bad")
    gateway.put(key.encode() + b"2", b"changed")
    page = open_page(member.url, "overview")
    page.ask("Emulation.setTimezoneOverride", timezoneId=zone)
    page.run(f"location.hash = 'keys?key={key}'")
    when = page.until("document.querySelector('tr[data-revision] time').innerText")
    assert re.fullmatch(r"[\d-]{10}T[\d:]{8}" + offset, when)
    for typed in (when, when.removesuffix(offset).replace("T", " ")):
        go_to(page, "1h")
        page.until_text("no such key", ".panel")
        go_to(page, typed)
        page.until_text("good", ".value")
        assert page.run("location.hash").endswith(f"revision={good + 1}")
    page.until_text("made at", "#made")
    page.click("Revert this key")
    page.click("Apply 1 change")
    page.until_text("Reverted 1 of 1 key.", "#revert")
    page.until_text("now, at revision", "#seen")
    assert (gateway.get(key.encode()), gateway.get(key.encode() + b"2")) == (b"good", b"changed")


def test_invalid_times_are_reported(member, open_page):
    page = open_page(member.url, "keys")
    for text, message in {
        "<b>noon": "<b>noon is not a valid",
        "2026-02-30": "30 is not a valid",
        "2999-01-01": "future",
    }.items():
        go_to(page, text)
        page.until_text(message, "#time-notice")


def test_a_prefix_is_previewed_and_later_changes_are_kept(member, gateway, open_page):
    live, ended = gateway.grant(600), gateway.grant(600)
    gateway.put_many({b"/p/many/%03d" % n: b"v" for n in range(250)})
    gateway.put(b"/p/" + MARKUP, MARKUP)
    gateway.put(b"/p/ended", b"v", ended)
    gateway.put(b"/p/live", b"v", live)
    gateway.put(b"/p/\xff", b"same")
    good = gateway.put(b"/p/changed", b"good")
    gateway.call("kv/deleterange", key=b64(b"/p/"), range_end=b64(b"/p/z"))
    gateway.call("lease/revoke", ID=str(ended))
    gateway.put_many({b"/p/changed": b"bad", b"/p/added": b"bad", b"/q": b"outside"})

    page = open_page(member.url, f"keys?prefix=/p/&revision={good}")
    page.click("Revert this prefix")
    page.until_text("252 to restore, 1 to overwrite, 1 to delete.", "#revert")
    assert "1 key had a lease that has ended, and will be skipped." in page.text("#revert")
    assert page.run(ROWS)[:4] == [
        ["restore", "/p/" + MARKUP.decode(), MARKUP.decode()],
        ["delete", "/p/added", ""],
        ["overwrite", "/p/changed", "good"],
        ["skip", "/p/ended", "v"],
    ]
    assert (page.run("document.images.length"), gateway.get(b"/p/live")) == (0, None)

    gateway.put(b"/p/many/007", b"theirs")
    gateway.put(b"/p/many/200", b"short-lived")
    last = gateway.delete(b"/p/many/200")
    page.click("Apply 254 changes")
    page.until_text(f"Reverted 252 of 254 keys. To undo this, revert to revision {last}.", "#revert")
    assert page.dialogs == [f"Revert 254 keys under /p/ to revision {good}?"]
    assert sorted(page.run(ROWS)) == [[f"/p/many/{n}", "it changed after the preview"] for n in ("007", "200")]
    expected = {b"/p/many/007": b"theirs", b"/p/many/249": b"v", b"/p/changed": b"good", b"/q": b"outside"}
    expected |= dict.fromkeys([b"/p/many/200", b"/p/added", b"/p/ended"])
    assert {key: gateway.get(key) for key in expected} == expected
    assert gateway.call("kv/range", key=b64(b"/p/live"))["kvs"][0]["lease"] == str(live)

    page.run("document.querySelector('input[name=deleted-only]').click()")
    page.run("document.querySelector('input[name=without-lease]').click()")
    page.until_text("2 to restore, 0 to overwrite, 0 to delete.", "#revert")
    page.click("Apply 2 changes")
    page.until_text("Reverted 2 of 2 keys.", "#revert")
    assert (gateway.get(b"/p/ended"), gateway.get(b"/p/many/007")) == (b"v", b"theirs")


def test_revert_leaves_locks_and_claims_alone(member, gateway, open_page):
    lease = int(gateway.grant(600))
    good = gateway.put(b"/l/released/%x" % lease, b"label", lease)
    gateway.delete(b"/l/released/%x" % lease)
    held = [b"/l/lock/%x" % lease, b"/l/permit/1700000000000000000", b"/l/claims/01700000000000000000-0000000a"]
    for key in (*held, b"/l/registration"):
        gateway.put(key, b"", lease)
    page = open_page(member.url, f"keys?prefix=/l/&revision={good}")
    page.click("Revert this prefix")
    page.until_text("4 keys of locks or claims will be skipped.", "#revert")
    page.click("Apply 1 change")
    page.until_text("Reverted 1 of 1 key.", "#revert")
    left = gateway.call("kv/range", key=b64(b"/l/"), range_end=b64(b"/l0"))["kvs"]
    assert sorted(kv["key"] for kv in left) == sorted(map(b64, held))


def test_a_read_only_console_shows_times_and_the_preview(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        gateway.put(b"k", b"old")
        good = gateway.put(b"k", b"good")
        gateway.delete(b"k")
        gateway.call("kv/compaction", revision=str(good))
        page = open_page(server.url, f"keys?revision={good}")
        go_to(page, "1h")
        page.until_text("The oldest available time is", "#time-notice")
        page.click("Revert this prefix")
        page.until_text("This console is read-only", "#revert")
        assert (page.run(ROWS), page.run("document.querySelector('#revert button')")) == (
            [["restore", "k", "good"]],
            None,
        )


def test_times_have_the_syntax_of_the_command_line(member, open_page):
    page = open_page(member.url, "keys")
    page.ask("Emulation.setTimezoneOverride", timezoneId="Europe/Berlin")

    def parsed(text):
        return page.run(
            "import(new URL('times.js', document.querySelector('script[src]').src))"
            f".then((times) => times.parseTime({json.dumps(text)}, {NOW})).catch((e) => e.message + e.advice)"
        )

    assert {text: parsed(text) for text, _ in VALID} == {text: int(NOW - age_s) for text, age_s in VALID}
    assert not [text for text, message in INVALID if not re.search(message, str(parsed(text)), re.IGNORECASE)]


def test_an_ambiguous_time_is_refused_with_the_candidates(open_page):
    with member_with_setback() as server:
        page = open_page(server.url, "keys")
        go_to(page, "90m")
        page.until_text("the candidates are revisions 2 to 4", "#time-notice")
        assert "Choose one of those revisions" in page.text("#time-notice")


def test_rejected_keys_are_reported_and_finishing_keeps_newer_writes(open_page):
    refusals = {}

    def admit(request):
        return next((refusals[put.key] for put in request.puts if put.key in refusals), None)

    settings = {"listen_client_urls": "http://127.0.0.1:0", "plugin_options": {"pages.console": {"write": True}}}
    with open_node_blocking(storage="memory", admission=[admit], **settings) as node:
        for key in "abcdef":
            good = node.put(key, b"good").revision
        node.delete_prefix("")
        refusals |= {b"a": "not a boolean", b"b": errors.NoSpace(), b"f": errors.NoLeader()}
        page = open_page(node.client_urls[0], f"keys?revision={good}")
        page.click("Revert this prefix")
        page.click("Apply 6 changes")
        page.until_text("Reverted at least 1 of 6 keys.", "#revert")
        assert all(text in page.text("#revert") for text in ("not a boolean", "space exceeded", "no leader"))
        refusals.clear()
        node.delete("c")
        node.put("d", b"theirs")
        node.put("new", b"theirs")
        page.click("Finish this revert")
        page.until_text("3 keys changed since", "#revert")
        page.run(HOLD_REVERT)
        page.click("Apply 4 changes")
        page.until("window.isHeld")
        node.put("e", b"short-lived")
        node.delete("e")
        page.run("window.release()")
        page.until_text("Reverted 3 of 4 keys.", "#revert")
        expected = dict.fromkeys([b"a", b"b", b"f"], b"good") | dict.fromkeys([b"d", b"new"], b"theirs")
        assert {kv.key: kv.value for kv in node.get_prefix("")} == expected
