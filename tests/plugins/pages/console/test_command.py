"""`trimaran console DATA_DIR`."""

import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from urllib.parse import urlsplit

import pytest

from trimaran import open_store_blocking
from trimaran.client import Permission

pytestmark = pytest.mark.long


@contextmanager
def console(directory, *flags):
    command = [sys.executable, "-m", "trimaran", "console", directory, "--dial-timeout=60s", "--command-timeout=60s"]
    with subprocess.Popen([*command, *flags], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().split()[1]
        finally:
            process.terminate()
    assert process.returncode == 0


def ask(url, path, body='{"key": "aw=="}', **headers):
    parts = urlsplit(url)
    headers["trimaran-console-token"] = headers.pop("token", parts.query.removeprefix("token="))
    with closing(HTTPConnection(parts.netloc)) as connection:
        connection.request("POST", path, body, headers)
        with connection.getresponse() as response:
            return response.status, response.read().decode()


@pytest.fixture
def store(tmp_path):
    with open_store_blocking(tmp_path, open_timeout_s=200) as opened:
        opened.put("k", b"first")
        yield opened


def test_only_its_own_page_with_the_token_can_read(store, tmp_path):
    with console(tmp_path) as url:
        for path in ("/v3/kv/range", "/v3/watch", "/metrics"):
            for wrong in ({"token": ""}, {"token": "é"}, {"host": "other.test"}, {"origin": "http://127.0.0.1:1"}):
                assert ask(url, path, **wrong)[0] == 403
        for path in (
            "kv/deleterange",
            *(f"services/trimaran.Console/{name}" for name in ("Revert", "Requeue", "Discard")),
        ):
            assert ask(url, f"/v3/{path}", "{}")[0] == 403
        assert ask(url, "/v3/kv/range", "[")[0] == 400
        assert "Zmlyc3Q=" in ask(url, "/v3/kv/range")[1]
        assert "etcd_server_has_leader" in ask(url, "/metrics")[1]
        assert ask(url, "/v3/services/trimaran.Console/Health")[0] == 200


def test_closed_store_can_be_changed_with_the_flag(store, tmp_path):
    store.close()
    with console(tmp_path, "--write") as url:
        assert '"deleted":"1"' in ask(url, "/v3/kv/deleterange")[1]


def test_page_shows_keys_history_and_members(store, tmp_path, browser):
    store.put("k", b"second")
    with console(tmp_path) as url:
        page = browser.open(f"{url}#keys?key=k")
        page.until_text("second")
        page.until_text("first")
        page.click("Members")
        page.until_text("leader")
        assert page.run("import('/console/metrics.js').then((m) => m.readMetrics()).then(Object.keys)")
        page.ask("Page.close")


def test_address_without_its_token_says_so(store, tmp_path, browser):
    with console(tmp_path) as url:
        page = browser.open(url.partition("?")[0])
        page.until_text("The token in this page's address is missing")
        assert "Auth is on" not in page.text()
        assert "`" not in page.text()
        page.ask("Page.close")


def test_page_names_its_user_and_opens_on_their_prefix(tmp_path, browser):
    with open_store_blocking(tmp_path, open_timeout_s=200) as store:
        good = store.put("alice/k", b"good").revision
        store.put("alice/k", b"bad")
        store.auth.role_add("own")
        store.auth.role_grant_permission("own", Permission.readwrite("alice/", prefix=True))
        for user, role in (("root", "root"), ("alice", "own")):
            store.auth.user_add(user, "secret")
            store.auth.user_grant_role(user, role)
        store.auth.enable()
        with console(tmp_path, "--user", "alice:secret", "--write") as url:
            page = browser.open(url)
            page.until_text("alice/k")
            assert "alice" in page.text("#who")
            assert not [text for text in page.complaints if "menu.json" in text]
            page.run(f"location.hash = 'keys?revision={good}'")
            page.click("Revert this prefix")
            page.click("Apply 1 change")
            page.until_text("Reverted 1 of 1 key.")
            page.ask("Page.close")
