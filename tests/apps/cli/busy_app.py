"""An application that uses every kind of lock, job and queue, for the tests of the command line and the console."""

import json
import threading
from contextlib import ExitStack, contextmanager, suppress

from tests.apps.cli.ctl import WITHIN_S, trimaran
from trimaran import recipes

HOSTILE = "<img src=x onerror=alert(1)>\x1b[2J\x9b\u202e\n"
#: The server needs this limit: it then accepts a job with LARGE, but not the transaction that moves it.
REQUEST_BYTES_MAX = 20_000
LARGE = b"x" * (REQUEST_BYTES_MAX - 150)


def listed(server, *words):
    outcome = trimaran(server, *words, "-w", "json")
    assert outcome.code == 0, outcome.err
    return next(iter(json.loads(outcome.out).values()))


def dead_letter(client, name, value):
    queue = client.work_queue(name, attempts_max=1, ttl_s=600)
    job_id = queue.enqueue(value)
    with suppress(ZeroDivisionError), queue.take():
        raise ZeroDivisionError
    return job_id


def parked_letter(client, name):
    job_id = dead_letter(client, name, LARGE)
    client.lease_revoke(client.get(f"{name}/claims/{job_id}").lease)
    with suppress(recipes.QueueEmpty), client.work_queue(name, attempts_max=1).take(timeout_s=0):
        raise AssertionError("a dead letter was delivered")
    assert client.get(f"{name}/claims/{job_id}").value
    return job_id


@contextmanager
def running_job(client, name, label="web-1", error=None):
    """One run, which lasts as long as the block."""
    started, finish = threading.Event(), threading.Event()

    def work():
        started.set()
        finish.wait()
        if error:
            raise RuntimeError(error)

    job = client.periodic(name, 3600, work, label=label)
    try:
        assert started.wait(WITHIN_S)
        yield
    finally:
        finish.set()
        job.stop()


@contextmanager
def busy_app(client):
    """Ordinary data is under app/, and hostile text under odd/."""
    with ExitStack() as stack:
        for add in (_locks, _queues, _periodic_jobs, _hostile):
            add(client, stack.enter_context)
        yield


def _locks(client, enter):
    enter(client.lock("app/deploy", label="web-1", ttl_s=600))
    enter(client.lock("app/deploy/eu", label="web-2", ttl_s=600))
    enter(client.election("app/primary").campaign(b"db-1", ttl_s=600))
    for lease, label in ((2, b"web-3"), (1, b"")):  # as Go's waiters, with keys that sort against their order
        client.put(f"app/deploy/{lease:x}", label, lease=client.lease_grant(600, lease_id=lease).id)
    client.put("app/stuck/note", b"blocks the lock")
    client.put("app/stuck/1", b"web-4", lease=1)
    for label in ("web-5", "web-6"):
        enter(client.semaphore("app/slots", 2, ttl_s=600, label=label))
    client.put("app/slots/1-1-of-2", b"web-7", lease=1)
    enter(recipes.BlockingRWMutex(enter(client.session(ttl_s=600)), "app/schema").read())


def _queues(client, enter):
    dead_letter(client, "app/mail", b"to nobody")
    parked_letter(client, "app/mail")
    mail = client.work_queue("app/mail", ttl_s=600, retry_delay_s=3600)
    for _ in range(3):
        mail.enqueue(b"hello")
    mail.enqueue(b"later", delay_s=3600)
    with suppress(ZeroDivisionError), mail.take():
        raise ZeroDivisionError
    enter(mail.take())
    client.put(f"app/mail/.failing/{0:020}-00000000", b"{}")  # as if a consumer of 0.9 had finished the job
    for priority in range(20):  # more than the first page of a scan
        client.queue("app/events").enqueue(b"v")
        recipes.BlockingPriorityQueue(client, "app/tickets").enqueue(b"v", priority)


def _periodic_jobs(client, enter):
    with running_job(client, "app/backup"), running_job(client, "app/invoices", error="no database"):
        pass
    enter(running_job(client, "app/report"))
    record = client.get("app/report.periodic").value
    client.put("app/killed.periodic", record)
    enter(client.lock("app/killed.periodic", ttl_s=600))  # the next worker, before it records its run
    client.put("app/later.periodic", json.dumps(json.loads(record) | {"last": None}).encode())
    changes = {"next_at": 1e12}, {"noticed_at": []}, {"next_at": "soon"}, {"last": {}}
    damaged = b"\xff", b"[]", b"[" * 15_000, *(json.dumps(json.loads(record) | each).encode() for each in changes)
    for number, value in enumerate(damaged):
        client.put(f"damaged/{number}.periodic", value)


def _hostile(client, enter):
    for text in (HOSTILE.encode(), b"\xff"):
        enter(client.election(b"odd/" + text).campaign(text * 300, ttl_s=600))
        dead_letter(client, b"odd/" + text + b"q", text * 300)
    with running_job(client, "odd/" + HOSTILE, label=HOSTILE, error=HOSTILE * 100):
        pass
