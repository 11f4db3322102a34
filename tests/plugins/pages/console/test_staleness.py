"""The console never shows an old or partial state as current, and never changes what was typed."""

import json
import signal
from contextlib import suppress

import pytest

from tests.lib.client.proxy import Proxy
from tests.plugins.pages.console.gateway import Gateway
from tests.plugins.pages.console.world import READER_PASSWORD, ROOT_PASSWORD, appoint
from tests.servers import running, trimaran
from trimaran import connect_blocking

pytestmark = pytest.mark.long

WRITING = "--plugin-option=pages.console.write=true"
WATCHED = "[...document.querySelectorAll('[data-view=watch] tbody tr')].map((each) => each.cells[3].innerText)"
LISTED = "document.querySelector('.split > div:first-child')"


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with running(trimaran(tmp_path_factory.mktemp("member"), "--storage", "memory", WRITING)) as server:
        yield server


def log_in(page, user="root", password=ROOT_PASSWORD):
    page.fill("input[name=user]", user)
    page.fill("input[name=password]", password)
    page.press("Enter")


def edit(page, text=None):
    page.until("!!document.querySelector('textarea')")
    page.run("document.querySelector('details').open = true")
    if text is not None:
        page.fill("textarea", text)


@pytest.mark.parametrize("has_auth", [False, True])
def test_watch_misses_nothing_across_a_restart(tmp_path, open_page, has_auth):
    with running(trimaran(tmp_path)) as server, Proxy(server.port) as proxy:
        gateway = Gateway(server.url)
        if has_auth:
            appoint(gateway)
        page = open_page(proxy.url, "watch?prefix=w/")
        if has_auth:
            log_in(page)
        page.until_text("Watching, from")
        gateway.put(b"w/before", b"")
        page.until_text("w/before")
        server.stop()
        page.until_text("was interrupted")
        proxy.cut()
        server.start()
        if has_auth:
            gateway.log_in("root", ROOT_PASSWORD)
        gateway.put(b"w/meanwhile", b"")
        proxy.heal()
        if has_auth:
            log_in(page)
        page.until_text("w/meanwhile")
        assert page.run(WATCHED) == ["w/meanwhile", "w/before"]


def test_watch_counts_hidden_rows_survives_back_and_reports_a_compaction(member, gateway, open_page):
    page = open_page(member.url, "watch")
    page.fill("input[name=prefix]", "many/")
    page.press("Enter")
    page.until_text("Watching, from")
    gateway.put_many({b"many/%03d" % number: b"" for number in range(400)})
    page.until_text("without 100 older ones")
    page.click("many/399", "main button")
    page.until_text("many/399", ".panel")
    lost = gateway.put(b"many/lost", b"")
    gateway.call("kv/compaction", revision=str(gateway.put(b"many/kept", b"")))
    page.run("history.back()")
    page.until_text(f"from revision {lost} to {lost} were compacted")
    page.until_text("many/kept")
    assert page.run(WATCHED)[:2] == ["many/kept", "many/399"]


def test_frozen_member_is_reported_until_it_continues(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        page = open_page(server.url, "overview")
        page.until_text("found", "#health")
        server.process.send_signal(signal.SIGSTOP)
        try:
            page.until_text("nothing on this page is newer than", "#notice")
            page.until_text("not responding", "#health", within_s=60)
        finally:
            server.process.send_signal(signal.SIGCONT)
        page.until("document.querySelector('#notice').hidden")


def test_list_shows_the_result_of_a_change(member, gateway, open_page):
    gateway.put(b"edited/k", b"old")
    page = open_page(member.url, "keys?key=edited/k")
    edit(page, "new")
    page.click("Put")
    page.until(f"{LISTED}.querySelector('tbody tr').cells[1].innerText === '2'")
    page.until_text("new", ".value")
    edit(page)
    page.click("Delete")
    page.until(f"{LISTED}.innerText.includes('0 keys')")
    page.click("Export")
    page.until_text("Exported 0 keys")


@pytest.mark.parametrize(
    "value",
    [
        json.dumps({"text": "a\nb", "path": "c:\\x41"}, indent=2).encode(),
        json.dumps({str(number): "a\n" for number in range(50_000)}, indent=2).encode(),
        bytes(range(256)) * 280,
        b"from\r\nWindows\\n\r\n",
    ],
    ids=["JSON", "1 MB", "binary", "CRLF"],
)
def test_value_that_is_opened_and_put_is_unchanged(member, gateway, open_page, value):
    gateway.delete(b"same")
    gateway.put(b"same", value)
    page = open_page(member.url, "keys?key=same")
    edit(page)
    if value.startswith(b"{"):
        assert page.run("document.querySelector('textarea').value") == value.decode()
    page.click("Put")
    page.until("document.querySelectorAll('.panel dd')[2]?.innerText === '2'")
    assert gateway.get(b"same") == value


def test_conflict_shows_both_versions_and_keeps_the_draft(member, gateway, open_page):
    gateway.put(b"contested", b"first")
    page = open_page(member.url, "keys?key=contested")
    edit(page, r"mine\n")
    gateway.put(b"contested", b"theirs")
    page.click("Put")
    page.until_text("theirs", ".problem .value")
    assert r"mine\n" in page.text(".problem .diff")
    assert gateway.get(b"contested") == b"theirs"
    page.click("Write my draft anyway")
    page.until_text("3 changes", ".panel")
    assert gateway.get(b"contested") == rb"mine\n"


def test_put_without_a_network_says_that_its_outcome_is_unknown(member, gateway, open_page):
    gateway.put(b"cut", b"first")
    with Proxy(member.port) as proxy:
        page = open_page(proxy.url, "keys?key=cut")
        edit(page, "draft")
        proxy.cut()
        page.click("Put")
        page.until_text("may or may not have been made", "details")
        assert "retrying" not in page.text("details")
        assert page.run("document.querySelector('textarea').value") == "draft"


def test_revert_previews_the_prefix_in_the_field(member, gateway, open_page):
    revision = gateway.put(b"typed/k", b"old")
    gateway.put_many({b"typed/k": b"new", b"untyped/k": b"new"})
    page = open_page(member.url, f"keys?revision={revision}")
    page.fill("input[name=prefix]", "typed/")
    page.click("Revert this prefix")
    page.until_text("0 to restore, 1 to overwrite, 0 to delete", ".panel")
    assert "the prefix typed/" in page.text(".panel")
    page.fill("input[name=prefix]", "untyped/")
    page.press("Enter")
    page.until_text("Choose a key", ".panel")


def test_user_with_one_prefix_begins_there(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        gateway.put(b"/config/k", b"")
        appoint(gateway)
        page = open_page(server.url)
        log_in(page, "carol", READER_PASSWORD)
        page.until_text("/config/k")
        page.click("Watch", "nav button")
        page.click("Watch", "form button")
        page.until_text("Watching, from")
        page.click("Members", "nav button")
        page.until("!!document.querySelector('#leader')")
        assert "There is no leader" not in page.text()


@pytest.mark.parametrize("width", [1200, 360])
def test_chosen_value_is_in_view(member, gateway, open_page, width):
    gateway.put_many({b"rows/%02d" % number: b"value" for number in range(50)})
    page = open_page(member.url, "keys?prefix=rows/", width=width, height=600)
    page.until_text("rows/46")
    page.run(f"{LISTED}.querySelectorAll('tbody tr')[46].scrollIntoView({{block: 'center'}})")
    page.click("rows/46", "main button")
    page.until_text("History", ".panel")
    box = page.run("document.querySelector('.value').getBoundingClientRect().toJSON()")
    assert 0 <= box["top"] < box["bottom"] <= 600


def test_recipes_show_a_blocking_key_holders_waiters_and_a_last_error(member, gateway, open_page):
    gateway.put(b"r/lock/note", b"")
    lease = gateway.grant(600, 0xABC)
    gateway.put(b"r/lock/abc", b"", lease)
    for number, kind in enumerate((b"read", b"read", b"write", b"read")):
        gateway.put(b"r/schema/%s/%019d" % (kind, 9 - number), b"", lease)
    for number in range(3):
        gateway.put(b"r/pool/%d-abc-of-2" % number, b"web-%d" % number, lease)
    with connect_blocking(member.url) as client:
        queue = client.work_queue("r/mail", attempts_max=1)
        queue.enqueue(b"x" * 200 + b"the end")
        with suppress(KeyError), queue.take():
            raise KeyError("recipient")
    page = open_page(member.url, "recipes?prefix=r/")
    page.until_text("r/lock waits for the older key r/lock/note")
    rows = [line.split("\t") for line in page.text().splitlines()]
    assert [row[1:4] for row in rows if row[0] == "r/pool"] == [
        ["semaphore of 2", role, f"web-{number}"] for number, role in enumerate(("holder", "holder", "waiter"))
    ]
    assert [" ".join(row[1:3]) for row in rows if row[0] == "r/schema"] == [
        *["read holder"] * 2, "write waiter", "read waiter",
    ]  # fmt: skip
    assert "1\tKeyError: 'recipient'" in page.text()
    page.click("xxx", "main td a")
    page.until_text("the end", ".value")


def test_small_differences_are_visible_and_a_whole_diff_says_nothing_else(member, gateway, open_page):
    lines = b"line\n" * 3000
    gateway.put_many({b"spaces/k": lines, b"spaces/k ": b""})
    gateway.put(b"spaces/k", lines + b"last")
    page = open_page(member.url, "keys?key=spaces/k")
    page.until_text("last", ".diff")
    assert "more lines" not in page.text(".diff")
    page.until_text(r"spaces/k\x20")


@pytest.mark.parametrize("failure", ["throw new Error('bug')", "Promise.reject(new Error('bug'))"])
def test_unexpected_exception_is_shown(member, browser, failure):
    page = browser.open(f"{member.url}/console#keys")
    page.until_text("in total")
    script = f"import('/console/dom.js').then(({{button}}) => button('', () => {{ {failure}; }}).click())"
    page.run(script)
    page.until_text("This is a bug in the console", "#failure")
    page.ask("Page.close")


#: Keeps the token of the page's last call in `sent`.
NOTE_TOKEN = """{
  const real = fetch;
  fetch = (url, init) => { window.sent = init.headers.authorization ?? window.sent; return real(url, init); };
}"""


def test_log_out_revokes_the_token_or_says_that_it_could_not(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server, Proxy(server.port) as proxy:
        appoint(Gateway(server.url))
        page = open_page(proxy.url, "members")
        page.run(NOTE_TOKEN)
        log_in(page)
        page.until_text("Leader is")
        copy = {"authorization": page.run("window.sent")}
        assert Gateway(server.url).call("cluster/member/list", copy)["members"]
        page.click("Log out")
        page.until("performance.getEntriesByType('resource').some(({ name }) => name.endsWith('/tokens/revoke'))")
        with pytest.raises(Exception, match="invalid auth token"):
            Gateway(server.url).call("cluster/member/list", copy)
        assert not page.text("#failure")
        log_in(page)
        page.until_text("Leader is")
        proxy.cut()
        page.click("Log out")
        page.until_text("a copy of it may work until it expires", "#failure")


#: The responses to writes wait for `release()`.
HOLD_WRITES = """{
  const real = fetch;
  const released = new Promise((resolve) => { window.release = resolve; });
  fetch = async (url, init) => {
    const isWrite = url.endsWith("kv/txn") || url.endsWith("/Revert");
    if (isWrite) window.writes = (window.writes ?? 0) + 1;
    const response = await real(url, init);
    if (isWrite) { window.held = true; await released; }
    return response;
  };
}"""


def test_conflict_is_shown_after_the_key_was_left(member, gateway, open_page):
    gateway.put(b"left", b"first")
    page = open_page(member.url, "keys?key=left")
    edit(page, "draft")
    gateway.put(b"left", b"theirs")
    page.run(HOLD_WRITES)
    page.click("Put")
    page.click("Members")
    page.run("release()")
    page.until_text("so nothing was written", "#failure")
    assert "anyway" not in page.text("#failure")


def test_double_click_writes_once_and_reports_no_conflict(member, gateway, open_page):
    gateway.put(b"twice", b"first")
    page = open_page(member.url, "keys?key=twice")
    edit(page, "draft")
    page.run(HOLD_WRITES)
    page.click("Put")
    page.click("Put")
    page.run("release()")
    page.until_text("2 changes", ".panel")
    assert page.run("window.writes") == 1


def test_alarms_of_two_members_can_be_disarmed_at_once(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory", WRITING)) as server:
        gateway = Gateway(server.url)
        for member_id in ("1", "2"):
            gateway.call("maintenance/alarm", action="ACTIVATE", memberID=member_id, alarm="CORRUPT")
        page = open_page(server.url, "alarms")
        page.until_text("2 active")
        page.run("for (const each of document.querySelectorAll('button.danger')) each.click()")
        page.until_text("No alarms.")
        assert not gateway.call("maintenance/alarm").get("alarms")


def test_revert_that_is_left_says_what_it_has_written(member, gateway, open_page):
    keys = [b"abandoned/%03d" % number for number in range(200)]
    gateway.put_many(dict.fromkeys(keys, b"old"))
    revision = gateway.put(b"mark", b"")
    gateway.put_many(dict.fromkeys(keys, b"new"))
    before = gateway.put(b"mark", b"")
    page = open_page(member.url, f"keys?prefix=abandoned/&revision={revision}")
    page.run("window.confirm = () => true")
    page.click("Revert this prefix")
    page.until_text("200 to overwrite", ".panel")
    page.run(HOLD_WRITES)
    page.click("Apply 200 changes")
    page.until("window.held")
    page.click("Now")
    page.run("release()")
    page.until_text(f"Reverted 200 of 200 keys. To undo this, revert to revision {before}.", "#failure")
    assert gateway.get(keys[-1]) == b"old"


@pytest.mark.parametrize(
    ("flags", "words"), [((), "has gone back"), (("--initial-cluster-token=other",), "or replaced")]
)
def test_watch_says_that_the_store_is_another(tmp_path, open_page, flags, words):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        page = open_page(server.url, "watch?prefix=w/")
        page.until_text("Watching, from")
        Gateway(server.url).put(b"w/undone", b"")
        page.until_text("w/undone")
        server.stop()
        server.command.extend(flags)
        server.start()
        page.until_text(words)
