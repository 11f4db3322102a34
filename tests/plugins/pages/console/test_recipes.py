"""The view of locks, periodic jobs and queues."""

import pytest

from tests.apps.cli.busy_app import REQUEST_BYTES_MAX, busy_app, dead_letter, listed, running_job
from tests.plugins.pages.console.gateway import Gateway
from tests.plugins.pages.console.world import READER_PASSWORD, appoint
from tests.servers import running, trimaran
from trimaran import connect_blocking

pytestmark = pytest.mark.long

TABLES = """Object.fromEntries([...document.querySelectorAll('main table')].map((table) =>
  [table.caption.textContent, [...table.tBodies[0].rows].map((row) => [...row.cells].map((cell) => cell.textContent))]))"""
LOCKS = "Locks, semaphores and elections"
LISTS = {LOCKS: "locks", "Periodic jobs": "periodic"}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    described = trimaran(tmp_path_factory.mktemp("member"), "--max-request-bytes", str(REQUEST_BYTES_MAX))
    with running(described) as server, connect_blocking(server.url) as client, busy_app(client):
        yield server


def tables(page):
    page.until_text("Scanned")
    return page.run(TABLES)


def scan(page, prefix):
    page.fill("input[name=prefix]", prefix)
    page.click("Refresh")
    return tables(page)


def assert_agree(shown, server, *words):
    for title, noun in LISTS.items():
        rows = listed(server, "list", noun, *words)
        cells = shown.get(title, [])
        if title == LOCKS:  # the command has neither kinds nor read-write locks
            cells = [[name, *rest] for name, kind, *rest in cells if kind not in ("read", "write")]
        assert cells == [[{None: "", "": "empty"}.get(cell, str(cell)) for cell in row.values()] for row in rows]
    queues = listed(server, "list", "queues", *words)
    fields = ("name", "kind", "ready", "scheduled", "taken", "failing", "dead")
    assert [(*row[:-1], row[-1].isdigit()) for row in shown.get("Queues", [])] == [
        (*(str(row[field]) for field in fields), row["age_s"] is not None) for row in queues
    ]
    assert [row[-1] for row in shown.get("Failing jobs", [])] == [row["error"] for row in queues if row["failing"]]


def test_the_console_agrees_with_the_command_line(member, open_page):
    page = open_page(member.url, "recipes?prefix=app/")
    shown = tables(page)
    assert_agree(shown, member, "app/")
    assert [(job_id, value[:100], *rest) for _, job_id, value, *rest in shown["Dead letters"]] == [
        (row["id"], row["value"][:100], str(row["attempts"] or ""), row["error"] or "")
        for row in listed(member, "dead-letter", "list", "app/mail")
    ]
    assert_agree(scan(page, "damaged/"), member, "damaged/")


def test_the_console_agrees_with_the_command_line_after_a_forced_recovery(tmp_path, open_page):
    with running(trimaran(tmp_path)):
        pass
    with (
        running(trimaran(tmp_path, "--force-new-cluster")) as server,
        connect_blocking(server.url) as client,
        client.lock("lock") as lock,
    ):
        shown = tables(open_page(server.url, "recipes"))
        assert shown[LOCKS][0][-1] == str(lock.fencing_token)
        assert lock.fencing_token > 1 << 50


def test_users_text_stays_text_and_fits_a_phone(member, open_page):
    page = open_page(member.url, "recipes?prefix=odd/", width=360)
    shown = tables(page)
    assert [rows[0][0][:8] for rows in shown.values()] == ["odd/<img"] * 4
    assert shown["Queues"][1][0] == "hex 6f 64 64 2f ff 71"
    assert all(cell.isprintable() and len(cell) < 1000 for rows in shown.values() for row in rows for cell in row)
    assert (page.run("document.images.length"), page.dialogs) == (0, [])
    assert page.run(
        "[...document.querySelectorAll('html, .scroll')].every((box) => box.scrollWidth <= box.clientWidth)"
    )


def test_a_user_who_may_read_only_a_prefix_can_list_it(tmp_path, open_page):
    with running(trimaran(tmp_path, "--bcrypt-cost", "4")) as server:
        with connect_blocking(server.url) as client, running_job(client, "/config/sync"):
            dead_letter(client, "/config/changes", b"v")
            lease = client.lease_grant(600).id
            client.put(f"/config/lock/{lease:x}", b"web-1", lease=lease)
        appoint(Gateway(server.url))
        page = open_page(server.url, "recipes")
        page.fill("input[name=user]", "carol")
        page.fill("input[name=password]", READER_PASSWORD)
        page.press("Enter")
        shown = tables(page)
        assert len(shown) == 4
        assert_agree(shown, server, "/config/", "--user", f"carol:{READER_PASSWORD}")


def test_keys_of_webhooks_do_not_hide_their_queue(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        keys = [b"hooks/.once/%064x" % n for n in range(50_001)] + [b"hooks/jobs/%020d-00000000" % 1]
        Gateway(server.url).put_many(dict.fromkeys(keys, b""))
        assert [row[:3] for row in tables(open_page(server.url, "recipes"))["Queues"]] == [["hooks", "work", "1"]]


def test_a_large_store_is_scanned_up_to_a_stated_limit(tmp_path, open_page):
    with running(trimaran(tmp_path, "--storage", "memory")) as server:
        keys = [b"big/%019d" % n for n in range(52_000)] + [b"small/%d/%019d" % (n, n) for n in range(101)]
        Gateway(server.url).put_many(dict.fromkeys(keys, b""))
        page = open_page(server.url, "recipes")
        ((name, kind, ready, *_),) = tables(page)["Queues"]
        assert (name, kind, ready[:5]) == ("big", "plain", "≥ 50,")
        assert "were not read" in page.text()
        assert len(scan(page, "small/")["Queues: the first 100 rows"]) == 100
        assert "were not read" not in page.text()
