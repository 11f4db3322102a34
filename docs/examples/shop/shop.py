import asyncio
import json
import os
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

from fastapi import FastAPI, Header, HTTPException, Request
from fastapi.responses import StreamingResponse

import trimaran


@dataclass(frozen=True)
class Flags:
    is_open: bool = True
    orders_per_minute: int = 10


@asynccontextmanager
async def lifespan(_app):
    async with (
        trimaran.open_store(os.getenv("STORE", "data"), backup_url=os.getenv("BACKUP_URL")) as store,
        store.typed(Flags).live("flags", default=Flags()) as flags,
    ):

        @store.periodic("jobs/report", every=24 * 3600)
        async def report():
            cleared = await store.delete_prefix("shipped/")
            print(f"{cleared.deleted} orders were shipped since the last report")

        orders = store.work_queue("orders", attempts_max=10, retry_delay_s=10)
        orders.consume(partial(ship, store))
        yield {"store": store, "flags": flags, "orders": orders}


app = FastAPI(lifespan=lifespan)


@app.post("/orders/{item}", status_code=202)
async def order(item: str, request: Request):
    store, flags = request.state.store, request.state.flags.value
    if not flags.is_open:
        raise HTTPException(503, "the shop is closed")
    if await store.increment(f"rate/{request.client.host}", ttl_s=60) > flags.orders_per_minute:
        raise HTTPException(429, "too many orders")
    await request.state.orders.enqueue(json.dumps(item).encode())
    return "accepted"


async def ship(store, job):
    async with store.lock("locks/printer"):
        print("label:", job.value.decode())
        await job.ack(trimaran.Put(f"shipped/{job.id}", job.value))


@app.get("/events")
async def events(request: Request, last_event_id: int = Header(0, ge=0)):
    store = request.state.store
    now = (await store.get_prefix("flags")).revision
    seen = min(last_event_id or now, now)  # after a restore, a browser may be ahead

    async def stream():
        end = time.monotonic() + 2  # well within the server's grace period
        yield f"id: {seen}\nretry: 250\n\n"
        try:
            async with store.watch_prefix("shipped/", start_revision=seen + 1, deletes=False) as watch:
                await watch.request_progress()  # keeps the last ID recent while nothing is shipped
                with suppress(TimeoutError):
                    while (left_s := end - time.monotonic()) > 0:
                        kv = (await asyncio.wait_for(anext(watch), left_s)).kv
                        yield f"id: {kv.mod_revision}\ndata: {kv.value.decode()}\n\n"
                yield f"id: {watch.next_revision - 1}\n\n"
        except trimaran.errors.WatchCompacted:
            yield "id: 0\nevent: missed\ndata:\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")
