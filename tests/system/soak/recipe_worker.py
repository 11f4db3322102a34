"""A process that holds locks, leaderships, permits and jobs. It loses responses, and stops itself while it holds one.

Prints a line for each hold: the name, a time after it was acquired, and a time before its last successful `check`.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import contextmanager, suppress
from random import Random

from tests import build

TTL_S, PERMITS, ATTEMPTS_MAX = 2, 2, 4
KINDS = ("lock", "election", "semaphore", "job")


async def main(seed, endpoints, options, pause_in):
    import trimaran
    from trimaran import errors, recipes
    from trimaran_client import Client
    from trimaran_client.calls.backend import View
    from trimaran_client.calls.outage import is_outage

    chance, pauses = Random(seed), []
    signal.signal(signal.SIGUSR1, lambda *_: pauses.append(pause_in))

    class Lossy(View):
        async def do(self, op, *, endpoint=None):
            draw = chance.random()
            result = await self.inner.do(op) if draw > 0.02 else None
            if draw <= 0.06:
                raise errors.ConnectionLost("member", "the request or its response was dropped")
            return result

    @contextmanager
    def faults():
        try:
            yield
        except (recipes.LockLost, recipes.LeadershipLost, recipes.JobLost, errors.LeaseNotFound, ZeroDivisionError):
            pass
        except errors.ApiError as error:
            if not is_outage(client.backend, error):
                raise

    async def hold(kind, name, held):
        began = time.monotonic()
        for _ in range(2):
            await asyncio.sleep(chance.uniform(0, 0.03))
            if kind in pauses:
                pauses.clear()
                os.kill(os.getpid(), signal.SIGSTOP)
            before = time.monotonic()
            held.check()
            os.write(1, json.dumps([name, held.fencing_token, began, before]).encode() + b"\n")

    async def compete(kind, acquire):
        while True:
            with faults():
                async with acquire() as held:
                    await hold(kind, kind, held)
            await asyncio.sleep(0.05)

    async def consume():
        queue = recipes.WorkQueue(client, "recipes/queue", ttl_s=TTL_S, retry_delay_s=0.05, attempts_max=ATTEMPTS_MAX)
        while True:
            with faults():
                async with queue.take() as job:
                    await hold("job", job.id, job)
                    if job.value.startswith(b"good"):
                        await job.ack(trimaran.Put(b"recipes/done/" + job.value))
                    elif chance.random() < 0.5:
                        await job.release()
                    else:
                        raise ZeroDivisionError

    async def count(txn):
        keys = ["recipes/count/a", "recipes/count/b"]
        values = await asyncio.gather(*map(txn.get, 2 * keys))
        assert len(set(values)) == 1, f"one attempt has read {values}"
        for key in keys:
            txn.put(key, b"%d" % (int(values[0] or 0) + 1))

    async def transact():
        while True:
            with faults(), suppress(recipes.TooManyConflicts):
                await recipes.stm(client, count)
            await asyncio.sleep(0.05)

    async with trimaran.connect(endpoints, **options) as connected:
        client = Client(Lossy(connected.backend))
        await asyncio.gather(
            compete("lock", lambda: client.lock("recipes/lock", ttl_s=TTL_S)),
            compete("election", lambda: client.election("recipes/election").campaign(b"", ttl_s=TTL_S)),
            *[compete("semaphore", lambda: client.semaphore("recipes/permits", PERMITS, ttl_s=TTL_S)) for _ in "ab"],
            consume(),
            transact(),
        )


if __name__ == "__main__":
    build.activate()
    asyncio.run(main(*json.loads(sys.argv[1])))
