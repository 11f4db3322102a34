"""The stores that local.py compares, behind the same few calls. Each syncs every write before it returns.

Libraries are imported only when their store is opened, so that the time for that can be measured.
"""

import threading
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace

TTL_S = 600


class Embedded:
    def __init__(self):
        self.store = self.open()
        self.get, self.put, self.increment = self.store.get, self.store.put, self.store.increment
        self.put_with_ttl, self.close = partial(self.store.put, ttl_s=TTL_S), self.store.close

    def recipes(self):
        from trimaran import client, recipes

        def lock(key):
            with self.store.lock(key):
                pass

        def job(_key):
            queue.enqueue(b"job")
            with queue.take():
                pass

        queue, typed = recipes.BlockingWorkQueue(self.store, "queue"), self.store.typed(client.JSON)
        typed.put("typed", {"port": 8080})
        return {"typed get": lambda _: typed.get("typed"), "lock and unlock": lock, "job": job}

    @staticmethod
    def load():
        import trimaran

        return trimaran.open_node_blocking

    def open(self):
        return self.load()(data_dir="data")

    @staticmethod
    def open_async():
        import trimaran

        return trimaran.open_node_asyncio(data_dir="data")


class Shared(Embedded):
    @staticmethod
    def load():
        import trimaran

        return trimaran.open_store_blocking

    @staticmethod
    def open_async():
        import trimaran

        return trimaran.open_store("data")


class Connected(Embedded):
    @staticmethod
    def load():
        import trimaran

        return trimaran.connect_blocking

    def open(self):
        return self.load()("unix://socket")

    @staticmethod
    def open_async():
        import trimaran

        return trimaran.connect("unix://socket")


class _InThreads:
    @classmethod
    @asynccontextmanager
    async def open_async(cls):
        import asyncio

        yield SimpleNamespace(get=partial(asyncio.to_thread, cls().get))


class Sqlite(threading.local, _InThreads):
    """Each thread has its own connection."""

    put_with_ttl = None

    def __init__(self):
        connection = self.load()("store.db", timeout=60, isolation_level=None)
        self.execute, self.close = connection.execute, connection.close
        self.execute("PRAGMA journal_mode = WAL")
        self.execute("PRAGMA synchronous = FULL")
        self.execute("CREATE TABLE IF NOT EXISTS kv (key TEXT PRIMARY KEY, value)")

    @staticmethod
    def load():
        import sqlite3

        return sqlite3.connect

    def get(self, key):
        return self.execute("SELECT value FROM kv WHERE key = ?", (key,)).fetchone()

    def put(self, key, value):
        self.execute("INSERT INTO kv VALUES (?, ?) ON CONFLICT DO UPDATE SET value = excluded.value", (key, value))

    def increment(self, key):
        statement = "INSERT INTO kv VALUES (?, 1) ON CONFLICT DO UPDATE SET value = value + 1 RETURNING value"
        return self.execute(statement, (key,)).fetchall()[0][0]


class Diskcache(_InThreads):
    def __init__(self):
        cache = self.load()("cache", sqlite_synchronous=2)
        self.get, self.put, self.increment, self.close = cache.get, cache.set, cache.incr, cache.close
        self.put_with_ttl = partial(cache.set, expire=TTL_S)

    @staticmethod
    def load():
        import diskcache

        return diskcache.Cache


class Redis:
    def __init__(self):
        redis = self.load()(unix_socket_path="socket")
        self.get, self.put, self.increment, self.close = redis.get, redis.set, redis.incr, redis.close
        self.put_with_ttl = partial(redis.set, ex=TTL_S)

    @staticmethod
    def load():
        import redis

        return redis.Redis

    @staticmethod
    def open_async():
        import redis.asyncio

        return redis.asyncio.Redis(unix_socket_path="socket")


STORES = {
    "embedded": Embedded,
    "shared": Shared,
    "client": Connected,
    "sqlite3": Sqlite,
    "diskcache": Diskcache,
    "Redis": Redis,
}
