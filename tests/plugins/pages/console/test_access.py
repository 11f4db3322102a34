"""Who may see and change what: logins, users and roles, read-only access, writing, and a disabled console."""

from __future__ import annotations

import contextlib
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.plugins.pages.console.browser import Page
from tests.plugins.pages.console.conftest import Opener
from tests.plugins.pages.console.gateway import Gateway, Refused, b64
from tests.plugins.pages.console.world import LIMITS, READER_PASSWORD, ROOT_PASSWORD, appoint, furnish
from tests.servers import Server, running, trimaran

pytestmark = pytest.mark.long

#: A call from a page's script, even if the page has no button for it; resolves to the HTTP status.
CALL = "fetch('/v3/{path}', {{method: 'POST', body: {body!r}}}).then((answer) => answer.status)"
WRITES = {
    "kv/put": '{"key":"YQ==","value":"Yg=="}',
    "kv/deleterange": '{"key":"YQ=="}',
    "kv/txn": '{"success":[{"request_put":{"key":"YQ=="}}]}',
    "kv/compaction": '{"revision":"1"}',
    "lease/grant": '{"TTL":"10"}',
    "lease/revoke": '{"ID":"1"}',
    "lease/keepalive": '{"ID":"1"}',
    "maintenance/alarm": '{"action":"ACTIVATE","alarm":"NOSPACE"}',
    "maintenance/defragment": "{}",
    "maintenance/snapshot": "{}",
    "maintenance/transfer-leadership": '{"targetID":"1"}',
    "cluster/member/add": '{"peerURLs":["http://127.0.0.1:1"]}',
    "auth/enable": "{}",
    "auth/user/add": '{"name":"mallory","password":"x"}',
    "lock/lock": '{"name":"YQ=="}',
    "services/trimaran.Console/Revert": "{}",
    "services/trimaran.Console/Requeue": "{}",
    "services/trimaran.Console/Discard": "{}",
    "election/campaign": '{"name":"YQ==","value":"YQ=="}',
}


@contextlib.contextmanager
def configured(folder: Path, table: str, *flags: str) -> Iterator[Server]:
    """A member with a configuration file."""
    file = folder / "member.toml"
    file.write_text(table)
    with running(trimaran(folder, "--storage", "memory", "--config-file", str(file), *flags)) as server:
        yield server


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A member with auth on."""
    with running(trimaran(tmp_path_factory.mktemp("guarded"), "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        furnish(gateway)
        appoint(gateway)
        yield server


def log_in(page: Page, user: str, password: str) -> None:
    page.fill("input[name=user]", user)
    page.fill("input[name=password]", password)
    page.press("Enter")


def test_a_login_is_offered_while_a_policy_is_enforced_without_auth_enable(tmp_path: Path, open_page: Opener) -> None:
    with configured(tmp_path, "", "--storage", "sqlite") as server:
        Gateway(server.url).call("auth/user/add", name="alice", password="secret")
        Gateway(server.url).call("kv/put", key=b64(b"greeting"), value=b64(b"hello"))
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.all]\nusers = ["alice"]\nallow = [{ prefix = "", access = "read" }]')
    flags = ("--storage", "sqlite", "--authorization", "policy", "--policy-file", str(policy))
    with configured(tmp_path, "", *flags) as server:
        page = open_page(server.url, "keys")
        page.until_text("Auth is on")
        assert "user name is empty" not in page.run("document.body.innerText")
        log_in(page, "alice", "secret")
        page.until_text("greeting")


def test_a_wrong_password_is_refused_and_shows_nothing(guarded: Server, open_page: Opener) -> None:
    page = open_page(guarded.url, "keys")
    page.until_text("Auth is on")
    log_in(page, "root", "wrong")
    page.until_text("authentication failed, invalid user ID or password")
    page.until_text("Check the user name and password")
    assert page.run("document.querySelector('nav').hidden") is True
    assert page.run("document.querySelector('input[name=password]').value") == ""
    assert "/config" not in page.text()
    log_in(page, "root", ROOT_PASSWORD)
    page.until_text("/config/ …")


def test_root_sees_users_roles_and_their_keys(guarded: Server, open_page: Opener) -> None:
    page = open_page(guarded.url, "users")
    log_in(page, "root", ROOT_PASSWORD)
    page.until_text("Auth is on")
    page.until_text("3 users")
    cells = "[...document.querySelectorAll('tr[data-{0}={1}]')].map((each) => [...each.cells].map((cell) => cell.innerText))"
    assert page.run(cells.format("user", "alice")) == [["alice", "operator"]]
    assert page.run(cells.format("role", "operator")) == [
        ["operator", "readwrite", "prefix /config/"],
        ["operator", "read", "motd"],
    ]
    assert page.run(cells.format("role", "reader")) == [["reader", "read", "prefix /config/"]]


def test_another_user_sees_only_itself_and_its_keys(guarded: Server, open_page: Opener) -> None:
    page = open_page(guarded.url, "users")
    log_in(page, "carol", READER_PASSWORD)
    page.until_text("your own are shown")
    assert "alice" not in page.text()
    page.click("Keys", "nav button")
    page.until_text("/config/billing/ …")
    page.click("Up")
    page.until_text("permission denied")
    page.until_text("Log in as a user whose roles allow it")
    page.fill("input[name=prefix]", "/config/")
    page.press("Enter")
    page.until_text("/config/billing/ …")
    page.click("/config/billing/ …", "main button")
    page.click(LIMITS.decode(), "main button")
    page.until_text("3 changes", ".panel")


def test_a_token_is_never_stored_and_logout_discards_it(guarded: Server, open_page: Opener) -> None:
    page = open_page(guarded.url, "members")
    log_in(page, "root", ROOT_PASSWORD)
    page.until_text("Leader is")
    kept = "document.cookie + JSON.stringify(localStorage) + JSON.stringify(sessionStorage) + location.href + document.title"
    assert page.run(kept) == f"{{}}{{}}{guarded.url}/console#membersMembers · trimaran console"
    page.click("Log out")
    page.until_text("Auth is on")
    assert "Leader is" not in page.text()
    log_in(page, "root", ROOT_PASSWORD)
    page.until_text("Leader is")
    page.ask("Page.reload")
    page.until_text("Auth is on")


def test_a_user_logged_out_by_the_member_must_log_in_again(tmp_path: Path, open_page: Opener) -> None:
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        gateway = Gateway(server.url)
        appoint(gateway)
        page = open_page(server.url, "members")
        log_in(page, "carol", READER_PASSWORD)
        page.until_text("Leader is")
        gateway.call("auth/user/changepw", name="carol", password="another")
        page.until_text("invalid auth token")
        page.until_text("Auth is on")


def test_a_read_only_console_offers_no_write_controls(guarded: Server, open_page: Opener) -> None:
    page = open_page(guarded.url, "keys")
    log_in(page, "root", ROOT_PASSWORD)
    page.click("motd", "main button")
    page.until_text("Grüße aus der Zentrale", ".value")
    page.until_text("read-only", "#who")
    assert page.run("document.querySelectorAll('textarea, button.danger').length") == 0


@pytest.mark.parametrize("path", WRITES)
def test_a_member_refuses_writes_from_a_read_only_console(
    member: Server, gateway: Gateway, open_page: Opener, path: str
) -> None:
    page = open_page(member.url, "members")
    page.until_text("Leader is")
    revision = gateway.call("kv/range", key=b64(b"a"))["header"]["revision"]
    assert page.run(CALL.format(path=path, body=WRITES[path])) == 403
    response = gateway.call("kv/range", key=b64(b"a"))
    assert response["header"]["revision"] == revision
    assert gateway.call("maintenance/alarm").get("alarms", []) == []


@pytest.mark.parametrize(
    "headers", [{"Origin": "{url}"}, {"Sec-Fetch-Site": "same-origin", "Origin": "https://proxied"}]
)
def test_console_calls_are_identified_by_headers_that_scripts_cannot_forge(
    gateway: Gateway, headers: dict[str, str]
) -> None:
    with pytest.raises(Refused, match="the console is read-only") as refused:
        gateway.call("kv/put", {name: value.format(url=gateway.url) for name, value in headers.items()}, key=b64(b"a"))
    assert refused.value.status == 403


def test_a_console_under_an_unknown_name_says_how_to_allow_it(tmp_path: Path, open_page: Opener) -> None:
    with configured(tmp_path, "") as server:
        open_page(f"http://proxy.test:{server.port}").until_text("add it to --cors")


def test_a_console_under_a_listed_name_works_and_stays_read_only(tmp_path: Path, open_page: Opener) -> None:
    server = trimaran(tmp_path, "--storage=memory")
    url = f"http://proxy.test:{server.port}"
    with running(replace(server, command=[*server.command, f"--cors={url}"])):
        Gateway(server.url).call("kv/put", key=b64(b"marmalade"))
        page = open_page(url, "keys")
        page.until_text("marmalade")
        assert page.run(CALL.format(path="kv/put", body=WRITES["kv/put"])) == 403


def test_other_clients_can_still_write(gateway: Gateway) -> None:
    gateway.call("kv/put", key=b64(b"a"), value=b64(b"b"))
    assert gateway.get(b"a") == b"b"


def test_a_writable_console_puts_deletes_and_revokes(tmp_path: Path, open_page: Opener) -> None:
    with configured(tmp_path, "[plugins.pages.console]\nwrite = true\n") as server:
        gateway = Gateway(server.url)
        gateway.put(b"k", b"before")
        lease = gateway.grant(500)
        page = open_page(server.url, "keys")
        page.until_text("may write", "#who")
        page.click("k", "main button")
        page.until("!!document.querySelector('textarea')")
        page.run("document.querySelector('details').open = true")
        page.run("document.querySelector('input[name=escapes]').click()")
        page.fill("textarea", r"after\n\xff")
        page.click("Put")
        page.until_text("2 changes", ".panel")
        assert gateway.get(b"k") == b"after\n\xff"
        # The page does not overwrite a value that another client has written meanwhile.
        page.until("!!document.querySelector('textarea')")
        gateway.put(b"k", b"elsewhere")
        page.run("document.querySelector('details').open = true")
        page.click("Put")
        page.until_text("The key has changed since it was read")
        page.click("k", "[data-view=keys] .split > div:first-child button")
        page.until_text("elsewhere", ".value")
        page.run("document.querySelector('details').open = true")
        page.click("Delete")
        page.until_text("There is no such key at this revision.")
        assert gateway.get(b"k") is None
        page.click("Leases", "nav button")
        page.click("Revoke")
        page.until_text("0 leases")
        assert page.dialogs == ["Delete the key k?", f"Revoke lease {lease:016x}, and delete its 0 keys?"]


def test_a_user_can_write_only_what_its_roles_allow(tmp_path: Path, open_page: Opener) -> None:
    with configured(tmp_path, "[plugins.pages.console]\nwrite = true\n") as server:
        gateway = Gateway(server.url)
        furnish(gateway)
        appoint(gateway)
        page = open_page(server.url, "keys")
        log_in(page, "carol", READER_PASSWORD)
        page.fill("input[name=prefix]", LIMITS.decode())
        page.press("Enter")
        page.click(LIMITS.decode(), "main button")
        page.until("!!document.querySelector('textarea')")
        before = gateway.get(LIMITS)
        page.run("document.querySelector('details').open = true")
        page.fill("textarea", "mine")
        page.click("Put")
        page.until_text("permission denied")
        assert gateway.get(LIMITS) == before


def test_without_pages_there_is_no_console(tmp_path: Path) -> None:
    with running(trimaran(tmp_path, "--storage", "memory", "--pages", "")) as server:
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(f"{server.url}/console", timeout=10)
        assert refused.value.code == 404
        refused.value.close()
        Gateway(server.url).call("kv/put", {"Origin": server.url}, key=b64(b"a"))


@pytest.mark.parametrize(
    ("table", "told"),
    [
        ("[plugins.pages.console]\nwrite = 'sometimes'\n", "write is 'sometimes'"),
        ("[plugins.pages.console]\nwrites = true\n", "has no option writes"),
    ],
)
def test_an_invalid_option_is_reported_at_startup(tmp_path: Path, table: str, told: str) -> None:
    with pytest.raises(Exception, match=told), configured(tmp_path, table):
        pass
