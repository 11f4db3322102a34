"""The program of read_history.py: `python readers.py SETTINGS DESCRIPTOR...`. It forks, so it is not a test.

Each descriptor brings the commands for one reader. One descriptor makes an asyncio reader; two make a blocking reader and
its forked child. Each also reads in the background, and appends all that it sees to the file `journal`.
"""

import asyncio
import json
import os
import random
import sys
import threading
import time
import traceback
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from multiprocessing.connection import Connection
from types import SimpleNamespace

import trimaran
from trimaran import errors
from trimaran_client.data import wire

KEYS = [f"k/{number}" for number in range(6)]
PACE_S = 0.02
CURRENT = ContextVar("read", default=None)


def record(kind, began, values):
    os.write(journal, json.dumps([began, time.monotonic_ns(), kind, os.getpid(), values]).encode() + b"\n")


def text(kv):
    return kv.value.decode() if kv else None


def get_request(key, original=wire.get_request):
    if read := CURRENT.get():
        read.kind = "miss"
        read.on_request()
    return original(key)


def first_key_value(response, original=wire.first_key_value):
    if read := CURRENT.get():
        read.on_response()
    return original(response)


@contextmanager
def reading(key, command="get"):
    """`announce` reports when the read either calls the host or ends. `hold` delays the host's response."""

    @cache
    def on_request():
        if command == "announce":
            commands.send(None)

    def on_response():
        if command == "hold":
            stall()

    read, began = SimpleNamespace(kind="hit", on_request=on_request, on_response=on_response), time.monotonic_ns()
    token = CURRENT.set(read)
    yield read
    CURRENT.reset(token)
    record(read.kind, began, {key: text(read.kv)})
    on_request()


def stall():
    """Blocks the event loop too."""
    commands.send(None)
    commands.recv()


def get(store, key, command="get"):
    with reading(key, command) as read:
        read.kv = store.get(key)
    return read.kind


def keep_reading(store, draw):
    while True:
        time.sleep(draw.uniform(0, 2 * PACE_S))
        if draw.random() < 0.1:
            began = time.monotonic_ns()
            record("range", began, dict.fromkeys(KEYS) | {kv.key.decode(): text(kv) for kv in store.get_prefix("k/")})
        get(store, draw.choice(KEYS))


def follow(store):
    """An event may be old, so it counts as a read that began before all writes."""
    with store.watch_prefix("k/", start_revision=1) as watch:
        for event in watch:
            record("event", 0, {event.kv.key.decode(): text(event.kv) or None})
            for key in KEYS:
                get(store, key)


@cache
def user():
    return trimaran.open_store_blocking("data", **settings | {"client_options": {"user": "ann", "password": "secret"}})


def is_permitted(key):
    try:
        user().get(key)
    except errors.PermissionDenied:
        return False
    return True


def serve_blocking(store, seed):
    threading.Thread(target=follow, args=[store], daemon=True).start()
    for number in range(2):
        threading.Thread(target=keep_reading, args=[store, random.Random(seed + number)], daemon=True).start()
    commands.send(os.getpid())
    while True:
        command, keys = commands.recv()
        if command == "stall":
            stall()
        commands.send([is_permitted(key) if command == "user" else get(store, key, command) for key in keys])


async def serve_asyncio():
    async def get(key, command="get"):
        with reading(key, command) as read:
            read.kv = await store.get(key)
        return read.kind

    async def keep_reading(draw):
        while True:
            await asyncio.sleep(draw.uniform(0, 2 * PACE_S))
            await get(draw.choice(KEYS))

    async with trimaran.open_store("data", **settings) as store, asyncio.TaskGroup() as tasks:
        tasks.create_task(keep_reading(random.Random(0))).add_done_callback(
            lambda task: task.cancelled() or fail(task.exception())
        )
        commands.send(os.getpid())
        while True:
            command, keys = await asyncio.to_thread(commands.recv)
            if command == "stall":
                stall()
            commands.send([await get(key, command) for key in keys])


def fail(error):
    traceback.print_exception(error)
    os._exit(1)


if __name__ == "__main__":
    journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    wire.get_request, wire.first_key_value = get_request, first_key_value
    threading.excepthook = lambda failure: fail(failure.exc_value)
    settings = json.loads(sys.argv[1])
    commands, *others = (Connection(int(number)) for number in sys.argv[2:])
    if not others:
        asyncio.run(serve_asyncio())
    with trimaran.open_store_blocking("data", **settings) as opened:
        while {get(opened, key) for key in KEYS} != {"hit"}:  # the child inherits a full cache
            time.sleep(PACE_S)
        if is_child := os.fork() == 0:
            [commands] = others
        others.clear()
        serve_blocking(opened, 10 + 10 * is_child)
