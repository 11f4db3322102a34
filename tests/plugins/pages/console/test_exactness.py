"""The console writes what is typed, shows one revision, and acts on what it shows."""

import json
import time

import pytest

from tests.apps.cli.busy_app import dead_letter, running_job
from tests.plugins.pages.console.gateway import Gateway, Refused, b64
from tests.plugins.pages.console.world import READER_PASSWORD, ROOT_PASSWORD, appoint
from tests.servers import running, trimaran
from tests.system.cluster.harness import cluster_of, wait_for
from trimaran import connect_blocking

pytestmark = pytest.mark.long

LIST = ".split > div:first-child"
LEASES = "[...document.querySelectorAll('tr[data-lease]')].map((each) => each.dataset.lease)"
WATCHED = "[...document.querySelectorAll('[data-view=watch] tbody tr')].map((each) => each.cells[3].innerText)"
DECLINE = "void (window.confirm = (text) => { window.asked = text; return false; })"


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    flags = "--storage=memory", "--plugin-option=pages.console.write=true"
    with running(trimaran(tmp_path_factory.mktemp("member"), *flags)) as server:
        yield server


def value_of(page, selector):
    return page.run(f"document.querySelector({json.dumps(selector)}).value")


def edit(page, text=None):
    page.until("!!document.querySelector('textarea')")
    page.run("document.querySelector('details').open = true")
    if text is not None:
        page.fill("textarea", text)


def put(page):
    page.click("Put")
    page.until_text("Written at revision", ".result")


def log_in(page, user, password):
    page.fill("input[name=user]", user)
    page.fill("input[name=password]", password)
    page.press("Enter")


def is_in_window(page, selector):
    box = page.run(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")
    return 0 <= round(box["top"]) < round(box["bottom"]) <= page.run("innerHeight")


# -- text and bytes


@pytest.mark.parametrize(
    ("typed", "stored"),
    [(r'{"dir":"C:\\data\\new","msg":"a\nb"}', rb'{"dir":"C:\\data\\new","msg":"a\nb"}'), ("x\ny\n", b"x\r\ny\r\n")],
)
def test_value_with_crlf_is_edited_as_text_and_keeps_its_line_endings(member, gateway, open_page, typed, stored):
    gateway.put(b"crlf", b'{\r\n  "a": 1\r\n}\r\n')
    page = open_page(member.url, "keys?key=crlf")
    edit(page)
    assert value_of(page, "textarea") == '{\n  "a": 1\n}\n'
    page.fill("textarea", typed)
    put(page)
    assert gateway.get(b"crlf") == stored


def test_checking_escapes_escapes_the_text(member, gateway, open_page):
    gateway.put(b"ticked", rb'"C:\\temp"')
    page = open_page(member.url, "keys?key=ticked")
    edit(page)
    page.run("document.querySelector('input[name=escapes]').click()")
    assert value_of(page, "textarea") == r'"C:\\\\temp"'
    put(page)
    assert gateway.get(b"ticked") == rb'"C:\\temp"'


def test_backslashes_stay_in_names_prefixes_and_searches(member, gateway, open_page):
    page = open_page(member.url, "keys")
    page.click("New key")
    page.fill("input[name=new-key]", r"win/C:\temp\new")
    page.click("Create")
    page.until_text("Created at revision", ".panel")
    assert gateway.get(rb"win/C:\temp\new") == b""
    page.fill("input[name=prefix]", r"win/C:\temp")
    page.fill("input[name=search]", r"C:\temp\n")
    page.press("Enter")
    page.until_text("1 result in 1 key")


# -- one revision


def test_show_and_the_next_page_read_the_list_and_the_key_again(member, gateway, open_page):
    gateway.put_many({b"pages/%02d" % number: b"old" for number in range(60)})
    page = open_page(member.url, "keys?key=pages/00")
    page.until_text("1 change\n", ".panel")
    revision = gateway.put(b"pages/00", b"new")
    page.click("Show")
    page.until_text(f"now, at revision {revision}", "#seen")
    page.until_text("new", ".value")
    page.until_text("2 changes", ".panel")
    revision = gateway.delete(b"pages/55")
    page.click("Next")
    page.until_text(f"now, at revision {revision}", "#seen")
    assert "pages/55" not in page.text(LIST)


def test_revert_uses_the_revision_in_the_box_or_fails(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage=memory")) as server:
        gateway = Gateway(server.url)
        compacted = gateway.put(b"k", b"1")
        first = gateway.put(b"k", b"2")
        gateway.call("kv/compaction", revision=str(first))
        page = open_page(server.url, f"keys?revision={first}")
        page.until_text(f"as of revision {first}", "#seen")
        newer = gateway.put(b"k", b"3")
        gateway.put(b"k", b"4")
        for typed, words in (
            (newer, "overwrite\tk\t3"),
            (compacted, "compacted"),
            (99, "future"),
            (-1, "not a revision"),
        ):
            page.fill("input[name=revision-number]", str(typed))
            page.click("Revert this prefix")
            page.until_text(words, ".panel")
            if typed == newer:
                page.until_text(f"as of revision {newer}", "#seen")
            else:
                page.until_text(words, LIST)
                assert not page.text("#seen")


def test_revert_says_that_it_cannot_follow_a_search(member, gateway, open_page):
    revision = gateway.put(b"searched/a", b"")
    page = open_page(member.url, f"keys?prefix=searched/&search=a&revision={revision}")
    page.click("Revert this prefix")
    page.until_text("cannot be limited to the results of a search", ".panel")


def test_history_and_its_difference_end_at_the_revision_shown(member, gateway, open_page):
    first, second, _ = (gateway.put(b"then", value) for value in (b"one", b"two", b"three"))
    page = open_page(member.url, f"keys?key=then&revision={second}")
    page.until_text(f"Difference from revision {first} to {second}", ".panel")
    assert "three" not in page.text(".panel")
    page = open_page(member.url, f"keys?key=then&revision={first}")
    page.until_text("1 change\n", ".panel")
    assert "Difference" not in page.text(".panel")


def test_watch_shows_when_a_change_was_made(member, gateway, open_page):
    revision = gateway.put(b"timed/k", b"")
    (second,) = gateway.call("history/times", revisions=[str(revision)])["seconds"]
    wait_for("a later second", lambda: time.time() > int(second) + 2)
    page = open_page(member.url, f"watch?prefix=timed/&from={revision}")
    assert page.until("Date.parse(document.querySelector('tbody time').innerText)") == 1000 * int(second)


# -- outages


def test_console_without_a_majority_says_so_and_asks_for_no_login(open_page):
    with cluster_of(3) as cluster:
        cluster.kill("m2")
        cluster.kill("m3")
        page = open_page(f"http://{cluster.members['m1'].address}", "members")
        page.until_text("There is no leader", "#notice")
        assert "There is no leader" in page.text("#leader")
        assert "Log in" not in page.text()
        cluster.heal()
        page.until_text("Leader is", "#leader")


def test_frozen_member_has_one_account_in_all_places(open_page):
    with cluster_of(3) as cluster:
        cluster.wait_leader()
        own, frozen = cluster.followers()
        page = open_page(f"http://{cluster.members[own].address}", "overview")
        page.until("/found/.test(document.querySelector('#health').innerText)")
        cluster.pause(frozen)
        try:
            page.until_text(f"Member {frozen} is unreachable.", "#notice")
            assert "No problems found" not in page.text()
            page.click("Members", "nav button")
            assert "unreachable" in page.text(f"tr[data-member={frozen}]")
            assert page.text("main p a[href='#overview']") == "Overview"
        finally:
            cluster.resume(frozen)


# -- refreshes


def test_result_of_a_put_is_in_the_window(member, gateway, open_page):
    gateway.put(b"tall", b"line\n" * 32)
    page = open_page(member.url, "keys?key=tall", width=1280)
    edit(page, "mine\n" * 32)
    assert page.run("document.querySelector('textarea').rows") > 10
    gateway.put(b"tall", b"theirs")
    page.click("Put")
    page.until_text("nothing was written", ".result")
    assert is_in_window(page, ".result p")
    page.click("Write my draft anyway")
    page.until_text("Written at revision", ".result")
    page.until_text("3 changes", ".panel")
    assert is_in_window(page, ".result")


def test_draft_survives_a_refresh_and_is_left_only_after_a_question(member, gateway, open_page):
    gateway.put_many({b"drafts/a": b"old", b"drafts/b": b"other"})
    page = open_page(member.url, "keys?key=drafts/a")
    edit(page, "draft")
    page.run(DECLINE)
    gateway.put(b"drafts/a", b"theirs")
    page.click("drafts/a", f"{LIST} button")
    page.until_text("theirs", ".value")
    assert page.run("window.asked") is None
    for leave in ("drafts/b", "Members", "New key", None):
        page.run("window.asked = null")
        page.click(leave) if leave else page.run("location.hash = 'users'")
        assert "Discard" in page.until("window.asked")
        assert (value_of(page, "textarea"), page.run("location.hash")) == ("draft", "#keys?key=drafts/a")
    page.click("Put")
    page.until_text("nothing was written", ".result")


def test_watch_continues_after_another_view_and_after_a_reload(member, gateway, open_page):
    page = open_page(member.url, "watch?prefix=kept/")
    page.until_text("Watching, from")
    first = gateway.put(b"kept/1", b"")
    page.click("kept/1", "main button")
    gateway.put(b"kept/2", b"")
    page.click("Watch", "nav button")
    page.until_text("kept/2")
    page.until(f"location.hash.endsWith('from={first}')")
    address = page.run("location.href")
    page.go("about:blank")
    gateway.put(b"kept/3", b"")
    page.go(address)
    page.until_text("kept/3")
    assert page.run(WATCHED) == ["kept/3", "kept/2", "kept/1"]
    page.requests[:] = [each for each in page.requests if each[1] != "about:blank"]


def test_refresh_of_leases_moves_no_row_and_keeps_the_focus(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage=memory", "--plugin-option=pages.console.write=true")) as server:
        gateway = Gateway(server.url)
        for lease in range(100, 147):
            gateway.put(b"session/%d" % lease, b"", gateway.grant(1000 - lease, lease))
        page = open_page(server.url, "leases")
        before = page.until(LEASES + ".length === 25 && " + LEASES)
        revoke = "document.querySelector('[data-lease=\"6e\"] button.danger')"
        page.run(f"{revoke}.focus(), getSelection().selectAllChildren({revoke}.closest('tr').cells[0].firstChild)")
        top = page.run(f"{revoke}.getBoundingClientRect().top")
        gateway.call("lease/revoke", ID="101")
        gateway.call("lease/keepalive", ID="102")
        gateway.grant(5000, 1)
        page.until_text("ended", "tbody")
        assert (page.run(LEASES), page.run(f"{revoke}.getBoundingClientRect().top")) == (before, top)
        assert page.run(f"[document.activeElement === {revoke}, String(getSelection())]") == [True, f"{110:016x}"]
        page.press("Enter")
        page.until_text("Revoked.", "[data-lease='6e']")
        assert page.dialogs == [f"Revoke lease {110:016x}, and delete its 1 key?\nsession/110"]
        page.click("Next")
        rest = page.until(f"{LEASES}.includes('1') && {LEASES}")
        assert sorted(int(each, 16) for each in before + rest) == [1, *range(100, 147)]


# -- locks and jobs


def test_dead_letter_is_requeued_or_discarded_with_its_error(member, open_page):
    with connect_blocking(member.url) as client:
        first, second = (dead_letter(client, "letters/q", value) for value in (b"a", b"b"))
        with running_job(client, "letters/job", error="x" * 300 + "the end"):
            pass
        page = open_page(member.url, "recipes?prefix=letters/")
        page.until_text("the end")
        page.click("Requeue", "tbody tr:first-child button")
        page.until_text("Requeued.", "tbody tr:first-child .result")
        page.click("Discard", "tbody tr:nth-child(2) button")
        page.until_text("Discarded.", "tbody tr:nth-child(2) .result")
        assert page.dialogs == [
            f"{verb} the dead letter {job_id} of letters/q?"
            for verb, job_id in (("Requeue", first), ("Discard", second))
        ]
        assert (client.work_queue("letters/q").stats().ready, client.get_prefix("letters/q/.errors/").count) == (1, 0)


# -- a user with one prefix


def test_user_with_one_prefix_sees_its_leases_and_leaves_no_address(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage=memory")) as server:
        gateway = Gateway(server.url)
        for key, lease in ((b"/config/own", 1), (b"/config/shared", 2), (b"/other/shared", 2), (b"/other/own", 3)):
            gateway.put(key, b"", lease if key == b"/other/shared" else gateway.grant(600, lease))
        appoint(gateway)
        page = open_page(server.url, "leases")
        log_in(page, "carol", READER_PASSWORD)
        page.until_text("2 leases of keys under /config/")
        assert "keys that you may not read" in page.text("[data-lease='2']")
        assert "/other" not in page.text()
        page.click("/config/own", "main button")
        page.click("Log out")
        assert page.run("location.hash") == ""
        log_in(page, "root", ROOT_PASSWORD)
        page.until_text("State size")


# -- reading


def test_long_names_show_their_ends_in_the_list_the_heading_and_the_dialog(member, gateway, open_page):
    names = [f"long/{'x' * length}{end}" for length in (90, 900) for end in ("one", "two")]
    gateway.put_many(dict.fromkeys(map(str.encode, names), b""))
    page = open_page(member.url, f"keys?key={names[3]}")
    edit(page)
    fits = """[...document.querySelectorAll('.name .bytes')].every((each) =>
      each.getBoundingClientRect().right <= each.closest('td, h3').getBoundingClientRect().right)"""
    assert page.run(fits)
    assert (page.text(LIST).count("xone"), page.text(LIST).count("xtwo"), page.text("h3.key")[-4:]) == (2, 2, "xtwo")
    page.click("Delete")
    page.until_text("Deleted at revision", ".result")
    assert page.dialogs[0].startswith("Delete the key long/x")
    assert page.dialogs[0].endswith("xtwo?")


def test_difference_of_a_long_line_marks_only_its_change(member, gateway, open_page):
    for middle in (b"old", b"new"):
        gateway.put(b"line", b'{"a":"%s","b":"%s","c":"%s"}' % (b"x" * 500_000, middle, b"y" * 500_000))
    page = open_page(member.url, "keys?key=line")
    page.until_text("new", ".diff .added mark")
    assert (page.text(".diff .removed mark"), page.text(".diff .added mark")) == ("old", "new")
    assert len(page.text(".diff")) < 500


def test_deletion_of_an_empty_value_is_a_difference(member, gateway, open_page):
    gateway.put(b"hollow", b"")
    revision = gateway.delete(b"hollow")
    page = open_page(member.url, "keys?key=hollow")
    page.until_text(f"The key was deleted at revision {revision}.", ".difference")
    assert "the same" not in page.text(".difference")


def test_large_value_is_downloaded_whole(member, gateway, browser, open_page, tmp_path):
    value = bytes(range(256)) * 400
    path = tmp_path / f"value-revision-{gateway.put(b'large', value)}"
    page = open_page(member.url, "keys?key=large")
    context = page.ask("Target.getTargetInfo")["targetInfo"]["browserContextId"]
    browser.ask("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path), browserContextId=context)
    page.click("Download")
    wait_for("the download", lambda: list(tmp_path.iterdir()) == [path] and path.stat().st_size)
    assert path.read_bytes() == value


def test_keyboard_keeps_its_place_in_a_folder_and_the_skip_link_keeps_the_route(member, gateway, open_page):
    gateway.put(b"tree/branch/leaf", b"")
    page = open_page(member.url, "keys?prefix=tree/")
    page.until_text("tree/branch/", LIST)
    page.run("document.querySelector('tr.folder button').focus()")
    page.press("Enter")
    page.until_text("tree/branch/leaf", LIST)
    assert page.run(f"document.querySelector('{LIST}').contains(document.activeElement)")
    page.run("document.querySelector('.skip').click()")
    assert page.run("[location.hash, document.activeElement.id]") == ["#keys?prefix=tree/branch/", "main"]


def test_role_for_all_keys_says_so(member, gateway, open_page):
    gateway.call("auth/role/add", name="everything")
    gateway.call(
        "auth/role/grant", name="everything", perm={"permType": "READWRITE", "key": b64(b"\0"), "range_end": b64(b"\0")}
    )
    gateway.call("auth/role/add", name="root")
    page = open_page(member.url, "users")
    page.until_text("readwrite\tall", "[data-role=everything]")
    assert "empty" not in page.text("[data-role=root]")


def test_draft_returns_after_the_member_has_logged_its_user_out(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage=memory", "--plugin-option=pages.console.write=true")) as server:
        gateway = Gateway(server.url)
        gateway.put(b"/config/k", b"old")
        appoint(gateway)
        page = open_page(server.url, "keys?key=/config/k")
        log_in(page, "alice", "of alice")
        edit(page, "draft")
        gateway.call("auth/user/changepw", name="alice", password="another")
        page.until_text("Auth is on")
        log_in(page, "alice", "another")
        put(page)
        assert gateway.get(b"/config/k") == b"draft"


def test_tasks_run_with_the_permissions_of_their_caller(tmp_path):
    def run(name, **request):
        return json.loads(gateway.call(f"services/trimaran.Console/{name}", value=json.dumps(request))["json"])

    with running(trimaran(tmp_path, "--storage=memory")) as server:
        gateway = Gateway(server.url)
        with connect_blocking(server.url) as client:
            letter = {"queue": b64(b"/config/q"), "id": dead_letter(client, "/config/q", b"")}
        good = gateway.put(b"/config/k", b"good")
        seen = gateway.put(b"/config/k", b"bad")
        revert = {"key": b64(b"/config/k"), "prefix": False, "revision": good, "deleted_only": False}
        revert |= {"without_lease": False, "seen_revision": seen, "writes": 1}
        appoint(gateway)
        gateway.token = ""
        with pytest.raises(Refused, match="user name is empty"):
            run("Recipes", prefix="")
        gateway.log_in("carol", READER_PASSWORD)
        for name, request in (("Recipes", {"prefix": ""}), ("Requeue", letter), ("Discard", letter)):
            with pytest.raises(Refused, match="permission denied"):
                run(name, **request)
        assert "permission denied" in run("Revert", **revert)["error"]
        gateway.log_in("alice", "of alice")
        for wrong, words in (
            ({"seen_revision": 0}, "invalid request"),
            ({"revision": 1e999}, "invalid request"),
            ({"writes": 0}, "no longer matches"),
        ):
            with pytest.raises(Refused, match=words):
                run("Revert", **revert | wrong)
        assert gateway.get(b"/config/k") == b"bad"
