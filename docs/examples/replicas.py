"""Replicas of a FastAPI service: one schedules jobs, all work on them, and all follow one configuration.

Run each with `ENDPOINTS=http://127.0.0.1:2379 uvicorn replicas:app --port PORT`. Killing one loses no job.
"""

import asyncio
import logging
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from pydantic import BaseModel, PositiveFloat

import trimaran
from trimaran import Put, recipes

REPLICA = str(os.getpid()).encode()


class Config(BaseModel):
    interval_s: PositiveFloat = 1
    work_s: PositiveFloat = 0.1


async def schedule(client, queue, config):
    """Only the leader adds jobs. The comparison stops a former leader that has not noticed yet."""
    async with client.election("shop/scheduler").campaign(REPLICA, ttl_s=5) as leadership:
        with leadership.cancel_on_loss():
            while True:
                await client.txn(compare=[leadership.held], success=[queue.enqueue_op(b"report")])
                await asyncio.sleep(config.value.interval_s)


async def work(queue, config):
    """The work may be repeated after a crash, but its result is stored exactly once."""
    async with queue.take() as job:
        await asyncio.sleep(config.value.work_s)
        await job.ack(Put(f"shop/results/{job.id}", b"%s by %s" % (job.value, REPLICA)))


async def repeat(step, *arguments):
    while True:
        try:
            await step(*arguments)
        except (trimaran.errors.ApiError, TimeoutError):
            logging.exception("%s failed, and starts again", step.__name__)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app):
    async with (
        trimaran.connect(os.environ["ENDPOINTS"]) as client,
        client.typed(Config).live("shop/config", default=Config()) as config,
        asyncio.TaskGroup() as group,
    ):
        queue = recipes.WorkQueue(client, "shop/queue", ttl_s=5)
        app.state.config, app.state.queue = config, queue
        tasks = [
            group.create_task(repeat(*each)) for each in [(schedule, client, queue, config), (work, queue, config)]
        ]
        yield
        for task in tasks:
            task.cancel()


app = FastAPI(lifespan=lifespan)


@app.post("/jobs/{name}")
async def add_job(name: str) -> str:
    return await app.state.queue.enqueue(name.encode())


@app.get("/config")
async def read_config() -> Config:
    return app.state.config.value
