"""Three programs use an embedded store for a year, without an operator. The seed draws their closed periods, sleeps and crashes.

A real year has 300 million ticks, so the programs work in bursts, and the clocks skip the time between those. The store has
its default plugins and policies, but its limits for the history and the log are scaled down, as the number of writes is.
"""

import gc
import os
import sys
from contextlib import suppress
from random import Random

import pytest
import trio

from trimaran.member.base.config import CATCH_UP_ENTRIES, SNAPSHOT_COUNT
from trimaran.member.parts.elapsed_time import WAKE_GRACE_S
from trimaran.recipes import LockLost, WorkQueue
from trimaran_server.upkeep import history_policy
from trimaran_testing.sim.computer import Computer

MINUTE_S, HOUR_S, DAY_S, YEAR_S = 60, 3_600, 86_400, 365 * 86_400
SCALE = 2_500
SAMPLES = 24
SETTINGS = {"snapshot_count": SNAPSHOT_COUNT // 100, "snapshot_catchup_entries": CATCH_UP_ENTRIES // 100}
#: Stored deadlines are rounded up to a millisecond, each time that they are rewritten.
ROUNDING_S = 0.25


class Application:
    """The work that all three programs do, and what they expect of the store."""

    def __init__(self, computer, seed):
        self.computer = computer
        self.random = Random(seed)
        self.visits = self.expiries = 0
        #: The true time at which each key ends: those with a TTL, and those with an ordinary lease.
        self.ends, self.leased_ends = {}, {}
        self.samples = []

    def open(self):
        return self.computer.open(dies=self.random.random() < 0.2, **SETTINGS)

    def stay_away(self, seconds_max, *, is_open=False):
        """Often until just before or just after the end of a TTL."""
        now_s, seconds = self.computer.now_s, self.random.uniform(0, seconds_max)
        soon = [end - now_s for end in self.ends.values() if 1 < end - now_s < seconds]
        if soon and self.random.random() < 0.5:
            seconds = max(soon) + self.random.choice([-0.01, ROUNDING_S + 0.01])
        self.computer.draw_absence(self.random, seconds, is_open=is_open)

    async def work(self, store):
        await self.check(store, "codes/", self.ends, ROUNDING_S)
        for _ in range(8):
            self.visits += 1
            assert await store.increment("visits") == self.visits
        key, ttl_s = f"codes/{self.visits}", self.random.choice([5, 90, HOUR_S, DAY_S, 7 * DAY_S])
        await store.put(key, bytes(500), ttl_s=ttl_s)
        self.ends[key] = self.computer.now_s + ttl_s
        if await store.increment("codes/rate", ttl_s=HOUR_S) == 1:
            self.ends["codes/rate"] = self.computer.now_s + HOUR_S
        await store.put(f"logins/{self.visits}", b"", ttl_s=HOUR_S)
        await store.delete(f"logins/{self.visits}")
        await store.put("remember-me", b"", ttl_s=YEAR_S)

    async def use_leases(self, store, late_s):
        await self.check(store, "leased/", self.leased_ends, late_s)
        key, ttl_s = f"leased/{self.visits}", self.random.choice([90, DAY_S, 7 * DAY_S])
        await store.put(key, b"", lease=(await store.lease_grant(ttl_s)).id)
        self.leased_ends[key] = self.computer.now_s + ttl_s

    async def check(self, store, prefix, ends, late_s):
        now_s, found = self.computer.now_s, {kv.key.decode() for kv in await store.get_prefix(prefix)}
        assert {key for key, end in ends.items() if end > now_s + 1e-6} <= found
        assert found <= {key for key, end in ends.items() if end + late_s > now_s}
        for key in ends.keys() - found:
            self.expiries += 1
            del ends[key]

    def measure(self, store):
        """Opening has to read the versions and the entries."""
        if self.computer.now_s < len(self.samples) * YEAR_S / SAMPLES:
            return
        member, files = store.node.member, [each for each in self.computer.data_dir.rglob("*") if each.is_file()]
        gc.collect()
        sample = {
            "versions": member.store.revision - member.store.finished_compact_revision,
            "entries": member.consensus.last_index - member.consensus.first_index,
            "leases": len(member.machine.lessor),
            "state_bytes": member.stored_bytes,
            "files": len(files),
            "disk_bytes": sum(each.stat().st_size for each in files),
            "memory_blocks": sys.getallocatedblocks(),
        }
        self.samples.append(sample)


async def web_application(app):
    """It is never restarted."""
    async with app.open() as store:
        jobs = WorkQueue(store, "jobs")
        while app.computer.now_s < YEAR_S:
            await app.work(store)
            await jobs.enqueue(b"%d" % app.visits)
            async with jobs.take() as job, store.lock("report"):
                assert int(job.value) == app.visits
            await trio.sleep(1.5)
            app.measure(store)
            app.stay_away(2 * DAY_S, is_open=True)


async def script(app):
    """It runs every minute, for less than one tick. Five runs in a row stand for about a week."""
    while app.computer.now_s < YEAR_S:
        for _ in range(5):
            app.computer.skip(MINUTE_S)
            async with app.open() as store:
                await app.use_leases(store, 1 + ROUNDING_S)  # a grant just before a crash is dated by its second
                await app.work(store)
                app.measure(store)
        app.stay_away(18 * DAY_S)


async def laptop_program(app):
    while app.computer.now_s < YEAR_S:
        async with app.open() as store:
            await app.use_leases(store, 1 + ROUNDING_S)
            for _ in range(app.random.randrange(1, 12)):
                with suppress(LockLost):  # nearly every sleep outlasts the TTL
                    async with store.lock("sync", ttl_s=600, timeout_s=1):
                        app.computer.sleep(app.random.uniform(0, 2 * DAY_S))
                await app.work(store)
                await trio.sleep(0.3)
                app.measure(store)
            if app.random.random() < 0.2:
                await trio.sleep(WAKE_GRACE_S)
                await app.use_leases(store, WAKE_GRACE_S)
        app.stay_away(4 * DAY_S)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(int(os.environ.get("TRIMARAN_SIM_SEEDS", "1"))))
@pytest.mark.parametrize("program", [web_application, script, laptop_program])
def test_store_stays_bounded_and_every_ttl_ends_on_time_for_a_year(tmp_path, monkeypatch, program, seed):
    for name in ("VERSIONS_WARNED", "VERSIONS_MAX", "VERSIONS_KEPT"):
        monkeypatch.setattr(history_policy, name, getattr(history_policy, name) // SCALE)
    app = Application(Computer(tmp_path / "data", seed), seed)
    app.computer.run(lambda: program(app))
    assert app.expiries > 200
    late = app.samples[SAMPLES // 2 :]
    peaks = {name: max(sample[name] for sample in late) for name in late[0]}
    assert peaks["versions"] < 1.5 * history_policy.VERSIONS_KEPT
    assert peaks["entries"] < 1.5 * sum(SETTINGS.values())
    assert peaks["leases"] < 20
    assert peaks["state_bytes"] < 2 << 20
    assert peaks["files"] <= app.samples[0]["files"] + 2
    assert peaks["disk_bytes"] < 8 << 20  # with two log segments, which have not reached their full size
    assert peaks["memory_blocks"] < late[0]["memory_blocks"] + 12_000  # caches of a fixed size are still filling
