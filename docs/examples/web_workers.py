"""A web application whose workers share live configuration, a lock and a work queue.

Run it in this folder: uvicorn web_workers:app --workers 3

    curl -X POST localhost:8000/orders/tea
    trimaran --endpoints ./data put config '{"price": 5}'
    curl -X POST localhost:8000/orders/cake
    curl localhost:8000/ledger
"""

import json
import logging
import os
from contextlib import asynccontextmanager
from dataclasses import dataclass

import anyio
from fastapi import FastAPI, Request

import trimaran
from trimaran.errors import ApiError
from trimaran.recipes import WorkQueue

LEDGER = anyio.Path("ledger.json")


@dataclass
class Config:
    price: int = 3


async def read_ledger():
    return json.loads(await LEDGER.read_text()) if await LEDGER.exists() else {}


async def process_orders(store, orders, config):
    """Every worker runs this. If one dies, another gets its order, and the order's ID prevents a second entry."""
    while True:
        try:
            async with orders.take() as order, store.lock("ledger"):
                ledger = await read_ledger()
                ledger.setdefault(order.id, {"item": order.value.decode(), "price": config.value.price})
                new = LEDGER.with_suffix(".new")
                await new.write_text(json.dumps(ledger))
                await new.replace(LEDGER)
        except (ApiError, OSError):
            logging.exception("the order will be retried")
            await anyio.sleep(1)


@asynccontextmanager
async def lifespan(_app):
    async with (
        trimaran.open_store(os.environ.get("STORE", "data"), auto_compaction_retention="1h") as store,
        store.typed(Config).live("config", default=Config()) as config,
        anyio.create_task_group() as tasks,
    ):
        orders = WorkQueue(store, "orders")
        tasks.start_soon(process_orders, store, orders, config)
        yield {"orders": orders, "config": config}
        tasks.cancel_scope.cancel()


app = FastAPI(lifespan=lifespan)


@app.get("/price")
async def price(request: Request):
    return request.state.config.value.price


@app.post("/orders/{item}")
async def order(item: str, request: Request):
    await request.state.orders.enqueue(item.encode())


@app.get("/ledger")
async def ledger():
    return list((await read_ledger()).values())
