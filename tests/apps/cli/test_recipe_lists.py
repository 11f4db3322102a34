"""`trimaran list locks`, `periodic` and `queues`, and `dead-letter`, against etcd, a server and a directory."""

import json
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
import trio

from tests import servers
from tests.apps.cli.busy_app import HOSTILE, REQUEST_BYTES_MAX, busy_app, dead_letter, listed, parked_letter
from tests.apps.cli.ctl import trimaran
from trimaran import Put, connect_blocking, open_store_blocking
from trimaran_client.calls.scanning import Pages
from trimaran_client.process.system import SYSTEM

pytestmark = pytest.mark.long


@pytest.fixture(scope="module", params=[servers.ETCD, "trimaran", "directory"])
def store(request, tmp_path_factory):
    path = tmp_path_factory.mktemp("store")
    with ExitStack() as stack:
        if request.param == "directory":
            url, opening = str(path), open_store_blocking(path, max_request_bytes=REQUEST_BYTES_MAX)
        else:
            server = getattr(servers, request.param)(path, "--max-request-bytes", str(REQUEST_BYTES_MAX))
            url = stack.enter_context(servers.running(server)).url
            opening = connect_blocking(url)
        with opening as client, busy_app(client):
            yield SimpleNamespace(url=url, client=client)


def test_holders_come_before_their_waiters(store):
    assert [(row["name"], row["role"], row["label"]) for row in listed(store, "list", "locks", "app/")] == [
        ("app/deploy", "holder", "web-1"),
        ("app/deploy", "waiter", "web-3"),
        ("app/deploy", "waiter", ""),
        ("app/deploy/eu", "holder", "web-2"),
        ("app/primary", "holder", "db-1"),
        ("app/slots", "holder", "web-5"),
        ("app/slots", "holder", "web-6"),
        ("app/slots", "waiter", "web-7"),
        ("app/stuck", "waiter", "web-4"),
    ]


def test_periodic_jobs_show_the_state_of_their_last_run(store):
    rows = listed(store, "list", "periodic", "app/")
    assert [row["state"] for row in rows] == ["succeeded", "failed", "interrupted", "new", "running"]
    assert (rows[1]["name"], rows[1]["label"]) == ("app/invoices", "web-1")
    assert "no database" in rows[1]["error"]
    assert {row["state"] for row in listed(store, "list", "periodic", "damaged/")} == {"damaged"}


def test_queues_show_their_depth_and_semaphores_are_not_queues(store):
    rows = [line.split() for line in trimaran(store, "list", "queues", "app/").out.splitlines()]
    age_s = rows[2][7]
    assert age_s.isdigit()
    [failing] = [kv.name.rpartition("/")[2] for kv in store.client.get_prefix("app/mail/retries/")]
    assert rows == [
        ["NAME", "KIND", "DEPTH", "TAKEN", "DEAD", "READY", "SCHEDULED", "AGE_S", "FAILING", "JOB", "ERROR"],
        ["app/events", "plain", "20", "0", "0", "20", "0", "-", "0", "-", "-"],
        ["app/mail", "work", "4", "1", "2", "1", "2", age_s, "1", failing, "ZeroDivisionError"],
        ["app/tickets", "priority", "20", "0", "0", "20", "0", "-", "0", "-", "-"],
    ]
    assert store.client.work_queue("app/mail").count() == 4


@pytest.mark.parametrize("words", ["list locks", "list periodic", "list queues", "dead-letter list app/mail"])
def test_limit_keeps_the_first_rows_and_says_so(store, words):
    outcome = trimaran(store, *words.split(), "--limit", "1", "-w", "json")
    assert list(json.loads(outcome.out).values()) == [listed(store, *words.split())[:1], True]
    assert "raise --limit" in outcome.err


def test_lists_are_the_same_if_pages_have_no_leases_as_in_etcd_3_7(store, monkeypatch):
    monkeypatch.setattr(SYSTEM, "unix_time", lambda now=SYSTEM.unix_time(): now)  # noqa: B008  # ages must not change
    expected, next_page = {noun: listed(store, "list", noun) for noun in ("locks", "queues")}, Pages.next_page

    async def without_leases(pages):
        return [kv._replace(lease=0) for kv in await next_page(pages)]

    monkeypatch.setattr(Pages, "next_page", without_leases)
    assert {noun: listed(store, "list", noun) for noun in expected} == expected


def test_a_scan_reads_one_revision(store, monkeypatch):
    queue, next_page = store.client.queue("growing"), Pages.next_page
    for _ in range(20):
        queue.enqueue(b"v")

    async def enqueue_after_page(pages):
        page = await next_page(pages)
        await trio.to_thread.run_sync(queue.enqueue, b"v")
        return page

    monkeypatch.setattr(Pages, "next_page", enqueue_after_page)
    assert listed(store, "list", "queues", "growing")[0]["depth"] == 20


@pytest.mark.parametrize("form", ["simple", "table", "json"])
def test_users_text_cannot_control_the_terminal(store, form):
    lists = [("list", noun, "odd/") for noun in ("locks", "periodic", "queues")]
    for words in (*lists, ("dead-letter", "list", f"odd/{HOSTILE}q")):
        out = trimaran(store, *words, "-w", form).out
        assert "<img" in out
        assert all(line.isprintable() and (form == "json" or len(line) < 1000) for line in out.split("\n"))


@pytest.mark.posix
def test_json_has_whole_values(store):
    assert listed(store, "list", "locks", "odd/")[0]["label"] == HOSTILE * 300
    assert listed(store, "dead-letter", "list", "odd/\udcffq")[0]["value_base64"] == "/" * 400


@pytest.mark.parametrize("name", ["moved", "parked"])
def test_a_dead_letter_is_requeued_once(store, name):
    job_id = parked_letter(store.client, name) if name == "parked" else dead_letter(store.client, name, b"v")
    assert [row["id"] for row in listed(store, "dead-letter", "list", name)] == [job_id]
    assert trimaran(store, "dead-letter", "requeue", name, job_id, "-w", "fields").code == 4
    assert trimaran(store, "dead-letter", "requeue", name, job_id) == (0, f"job {job_id} requeued\n", "")
    assert trimaran(store, "dead-letter", "requeue", name, job_id).code == 1
    assert trimaran(store, "dead-letter", "list", name).out == "No dead letters found.\n"
    with store.client.work_queue(name).take() as job:
        assert (job.id, job.attempt) == (job_id, 1)


@pytest.mark.parametrize("name", ["discarded/moved", "discarded/parked"])
def test_a_dead_letter_is_discarded(store, name):
    job_id = parked_letter(store.client, name) if "parked" in name else dead_letter(store.client, name, b"v")
    assert trimaran(store, "dead-letter", "discard", name, job_id) == (0, f"job {job_id} discarded\n", "")
    assert trimaran(store, "dead-letter", "discard", name, job_id).code == 1
    assert not store.client.get_prefix(name)


def test_list_of_queues_skips_their_backlogs(store, monkeypatch):
    async def counted(pages):
        read.extend(page := await next_page(pages))
        return page

    monkeypatch.setattr("trimaran_client.calls.scanning._PAGE_KEYS_MAX", 16)
    for name in ("backlog/a", "backlog/b"):
        queue = store.client.work_queue(name)
        for delay_s in (0, 0, 0, 3600, 3600, 3600):
            store.client.txn(success=[queue.enqueue_op(b"", delay_s=delay_s) for _ in range(100)])
        store.client.txn(success=[Put(f"{name}/.once/{number:064x}") for number in range(100)])
    read, next_page = [], Pages.next_page
    monkeypatch.setattr(Pages, "next_page", counted)
    rows = listed(store, "list", "queues", "backlog/")
    assert ([(row["ready"], row["scheduled"]) for row in rows], len(read) < 100) == ([(300, 300)] * 2, True)


def test_wrong_arguments_are_refused(store):
    for words in ("list locks a b", "dead-letter list", "dead-letter requeue q", "dead-letter requeue q \udcff"):
        assert trimaran(store, *words.split()).code == 128
    assert trimaran(store, "list", "locks", "-w", "protobuf").code == 4
