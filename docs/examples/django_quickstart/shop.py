"""The quick start's service for Django. In this folder: gunicorn wsgi --workers 3 --threads 8 --graceful-timeout 5"""

import json
import time
from contextlib import suppress
from dataclasses import dataclass

from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

import trimaran
from trimaran_django import store


@dataclass(frozen=True)
class Flags:
    is_open: bool = True
    orders_per_minute: int = 10


flags = store.typed(Flags).live("flags", default=Flags())
orders = store.work_queue("orders", attempts_max=10, retry_delay_s=10)


@require_POST
def order(request, item):
    if not flags.value.is_open:
        return HttpResponse("the shop is closed", status=503)
    if store.increment(f"rate/{request.META['REMOTE_ADDR']}", ttl_s=60) > flags.value.orders_per_minute:
        return HttpResponse("too many orders", status=429)
    orders.enqueue_on_commit(json.dumps(item).encode())
    return HttpResponse("accepted", status=202)


def ship(job):
    with store.lock("locks/printer"):
        print("label:", job.value.decode())
        job.ack(trimaran.Put(f"shipped/{job.id}", job.value))


orders.consume(ship)


@store.periodic("jobs/report", every=24 * 3600)
def report():
    print(f"{store.delete_prefix('shipped/').deleted} orders were shipped since the last report")


def events(request):
    last_id = request.headers.get("Last-Event-ID", "")
    now = store.get_prefix("flags").revision
    seen = min((last_id.isdecimal() and int(last_id)) or now, now)  # after a restore, a browser may be ahead
    return StreamingHttpResponse(stream(seen), content_type="text/event-stream")


def stream(seen):
    """Each stream occupies a thread. When it ends, the browser reconnects with its last ID."""
    end = time.monotonic() + 2  # well within the server's grace period
    yield f"id: {seen}\nretry: 250\n\n"
    try:
        with store.watch_prefix("shipped/", start_revision=seen + 1, deletes=False) as watch:
            watch.request_progress()  # keeps the last ID recent while nothing is shipped
            with suppress(TimeoutError):
                while (left_s := end - time.monotonic()) > 0:
                    kv = watch.next(left_s).kv
                    yield f"id: {kv.mod_revision}\ndata: {kv.value.decode()}\n\n"
            yield f"id: {watch.next_revision - 1}\n\n"
    except trimaran.errors.WatchCompacted:
        yield "id: 0\nevent: missed\ndata:\n\n"


urlpatterns = [path("orders/<item>", order), path("events", events)]
