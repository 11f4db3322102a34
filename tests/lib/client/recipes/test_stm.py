"""Software transactional memory: what each isolation level guarantees, and how it differs from the next one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random

import anyio
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import clients
from trimaran_client import Client, EventKind, Put
from trimaran_client.recipes.transactional import Isolation, TooManyConflicts, Transaction, stm

pytestmark = pytest.mark.anyio

ALL = list(Isolation)
#: Levels that commit only if the values that were read have not changed.
CHECKED = [each for each in ALL if each is not Isolation.READ_COMMITTED]
levels = pytest.mark.parametrize("isolation", ALL, ids=lambda each: each.name.lower())
checked_levels = pytest.mark.parametrize("isolation", CHECKED, ids=lambda each: each.name.lower())


async def number(txn: Transaction, key: str) -> int:
    value = await txn.get(key)
    return 0 if value is None else int(value)


async def stored(client: Client, key: str) -> bytes | None:
    kv = await client.get(key)
    return None if kv is None else kv.value


@levels
async def test_function_reads_writes_and_returns(end: End, isolation: Isolation) -> None:
    a, b, c = end.key("a"), end.key("b"), end.key("c")
    async with clients(end, 1) as [client]:
        put = await client.put(a, b"1")
        await client.put(b, b"2")

        async def function(txn: Transaction) -> str:
            assert await txn.get(a) == b"1"
            assert await txn.rev(a) == put.revision
            assert await txn.get(c) is None
            assert await txn.rev(c) == 0
            txn.put(a, b"1'")
            txn.delete(b)
            txn.put(c, b"3")
            assert (await txn.get(a), await txn.get(b), await txn.get(c)) == (b"1'", None, b"3"), "its own writes"
            assert await txn.rev(a) == put.revision
            return "done"

        assert await stm(client, function, isolation=isolation) == "done"
        assert [await stored(client, key) for key in (a, b, c)] == [b"1'", None, b"3"]


@levels
async def test_all_writes_commit_at_one_revision(end: End, isolation: Isolation) -> None:
    a, b = end.key("a"), end.key("b")
    async with clients(end, 1) as [client]:

        async def function(txn: Transaction) -> None:
            txn.put(a, b"x")
            txn.put(b, b"y")

        await stm(client, function, isolation=isolation)
        first, second = await client.get(a), await client.get(b)
        assert first is not None
        assert second is not None
        assert first.mod_revision == second.mod_revision


@levels
async def test_function_that_raises_writes_nothing(end: End, isolation: Isolation) -> None:
    async with clients(end, 1) as [client]:

        async def function(txn: Transaction) -> None:
            txn.put(end.key("a"), b"x")
            raise KeyError("of the function")

        with pytest.raises(KeyError, match="of the function"):
            await stm(client, function, isolation=isolation)
        assert await client.get(end.key("a")) is None


async def increments(client: Client, end: End, isolation: Isolation, between: Callable[[], Awaitable[object]]) -> int:
    """Increment a counter, while another write comes during the first attempt. Returns the number of attempts."""
    attempts = 0

    async def function(txn: Transaction) -> None:
        nonlocal attempts
        attempts += 1
        count = await number(txn, end.key("n"))
        if attempts == 1:
            await between()
        txn.put(end.key("n"), b"%d" % (count + 1))

    await stm(client, function, isolation=isolation)
    return attempts


@checked_levels
async def test_update_is_not_lost(end: End, isolation: Isolation) -> None:
    async with clients(end) as [client, other]:
        await client.put(end.key("n"), b"10")
        attempts = await increments(client, end, isolation, lambda: other.put(end.key("n"), b"20"))
        assert (attempts, await stored(client, end.key("n"))) == (2, b"21")


async def test_read_committed_loses_an_update(end: End) -> None:
    async with clients(end) as [client, other]:
        await client.put(end.key("n"), b"10")
        attempts = await increments(client, end, Isolation.READ_COMMITTED, lambda: other.put(end.key("n"), b"20"))
        assert (attempts, await stored(client, end.key("n"))) == (1, b"11")


async def read_around_a_change(
    end: End, client: Client, other: Client, isolation: Isolation
) -> list[tuple[bytes, bytes]]:
    """Both keys are always equal. An attempt can see them differ if it reads one before and one after a change."""
    seen: list[tuple[bytes, bytes]] = []

    async def change(txn: Transaction) -> None:
        txn.put(end.key("a"), b"new")
        txn.put(end.key("b"), b"new")

    async def function(txn: Transaction) -> None:
        first = await txn.get(end.key("a"))
        if not seen:
            await stm(other, change)
        second = await txn.get(end.key("b"))
        assert first is not None
        assert second is not None
        assert await txn.get(end.key("a")) == first, "a key reads the same within an attempt, on each level"
        seen.append((first, second))

    await client.put(end.key("a"), b"old")
    await client.put(end.key("b"), b"old")
    await stm(client, function, isolation=isolation)
    return seen


@pytest.mark.parametrize("isolation", [Isolation.SERIALIZABLE_SNAPSHOT, Isolation.SERIALIZABLE])
async def test_attempt_sees_one_revision(end: End, isolation: Isolation) -> None:
    async with clients(end) as [client, other]:
        seen = await read_around_a_change(end, client, other, isolation)
        assert seen == [(b"old", b"old"), (b"new", b"new")]


async def test_repeatable_reads_may_see_two_revisions_before_retrying(end: End) -> None:
    async with clients(end) as [client, other]:
        seen = await read_around_a_change(end, client, other, Isolation.REPEATABLE_READS)
        assert seen == [(b"old", b"new"), (b"new", b"new")]


async def test_read_committed_sees_two_revisions_and_does_not_retry(end: End) -> None:
    async with clients(end) as [client, other]:
        seen = await read_around_a_change(end, client, other, Isolation.READ_COMMITTED)
        assert seen == [(b"old", b"new")]


async def overwrite_blindly(end: End, client: Client, other: Client, isolation: Isolation) -> int:
    """Write a key without reading it; another client writes it after this one's first read. Returns the attempts."""
    attempts = 0

    async def function(txn: Transaction) -> None:
        nonlocal attempts
        attempts += 1
        await txn.get(end.key("read"))
        if attempts == 1:
            await other.put(end.key("written"), b"theirs")
        txn.put(end.key("written"), b"mine")

    await stm(client, function, isolation=isolation)
    assert await stored(client, end.key("written")) == b"mine"
    return attempts


async def test_serializable_snapshot_detects_conflicts_on_blind_writes(end: End) -> None:
    async with clients(end) as [client, other]:
        assert await overwrite_blindly(end, client, other, Isolation.SERIALIZABLE_SNAPSHOT) == 2


@pytest.mark.parametrize("isolation", [each for each in ALL if each is not Isolation.SERIALIZABLE_SNAPSHOT])
async def test_other_levels_allow_blind_writes(end: End, isolation: Isolation) -> None:
    async with clients(end) as [client, other]:
        assert await overwrite_blindly(end, client, other, isolation) == 1


async def skew(end: End, some: list[Client], isolation: Isolation) -> int:
    """Write skew: each of two goes off duty if the other is on; both look first. Returns how many stay on duty."""
    looked = [anyio.Event(), anyio.Event()]

    async def go(me: int) -> None:
        async def function(txn: Transaction) -> None:
            on_duty = [await number(txn, end.key(f"duty{each}")) for each in range(2)]
            looked[me].set()
            await looked[1 - me].wait()
            if sum(on_duty) == 2:
                txn.put(end.key(f"duty{me}"), b"0")

        await stm(some[me], function, isolation=isolation)

    for each in range(2):
        await some[0].put(end.key(f"duty{each}"), b"1")
    async with anyio.create_task_group() as tasks:
        for each in range(2):
            tasks.start_soon(go, each)
    return sum([int(await stored(some[0], end.key(f"duty{each}")) or b"") for each in range(2)])


@checked_levels
async def test_no_write_skew(end: End, isolation: Isolation) -> None:
    async with clients(end) as some:
        assert await skew(end, some, isolation) == 1


async def test_read_committed_has_write_skew(end: End) -> None:
    async with clients(end) as some:
        assert await skew(end, some, Isolation.READ_COMMITTED) == 0


@pytest.mark.long
@checked_levels
@pytest.mark.parametrize("seed", range(3))
async def test_concurrent_transfers_keep_the_sum(end: End, isolation: Isolation, seed: int) -> None:
    """Random transfers between accounts: no balance falls below zero, and snapshot levels see the correct sum."""
    accounts = [end.key(f"account{each}") for each in range(4)]
    sums: list[int] = []

    async def transfers(client: Client, random: Random) -> None:
        for _ in range(6):
            source, target = random.sample(accounts, 2)
            amount = random.randint(1, 60)

            async def function(
                txn: Transaction, source: str = source, target: str = target, amount: int = amount
            ) -> None:
                held = await number(txn, source)
                if held >= amount:
                    txn.put(source, b"%d" % (held - amount))
                    txn.put(target, b"%d" % (await number(txn, target) + amount))

            await stm(client, function, isolation=isolation)

    async def audit(client: Client) -> None:
        async def function(txn: Transaction) -> int:
            total = sum([await number(txn, account) for account in accounts])
            if isolation._is_snapshot:
                assert total == 400, "an inconsistent state"
            return total

        for _ in range(6):
            total = await stm(client, function, isolation=isolation)
            sums.append(total)

    async with clients(end, 3) as some:
        for account in accounts:
            await some[0].put(account, b"100")
        async with anyio.create_task_group() as tasks:
            for each, client in enumerate(some):
                tasks.start_soon(transfers, client, Random(seed * 10 + each))
            tasks.start_soon(audit, some[0])
        balances = [int(await stored(some[0], account) or b"") for account in accounts]
        assert sum(balances) == 400
        assert min(balances) >= 0
        assert sums == [400] * 6


@checked_levels
async def test_endless_conflicts_raise_an_error_that_names_the_keys(end: End, isolation: Isolation) -> None:
    attempts = 0
    async with clients(end) as [client, other]:

        async def function(txn: Transaction) -> None:
            nonlocal attempts
            attempts += 1
            await txn.get(end.key("n"))
            await other.put(end.key("n"), b"again")
            txn.put(end.key("n"), b"mine")

        with pytest.raises(TooManyConflicts, match=end.key("n")) as told:
            await stm(client, function, isolation=isolation, attempts_max=3)
        assert (attempts, told.value.attempts, told.value.keys) == (3, 3, (end.key("n").encode(),))
        assert await stored(client, end.key("n")) == b"again"
        with pytest.raises(ValueError, match="attempts_max must be positive, got 0"):
            await stm(client, function, attempts_max=0)


@levels
async def test_prefetched_key_counts_as_read_only_if_it_is_read(end: End, isolation: Isolation) -> None:
    a, b = end.key("a"), end.key("b")
    attempts = 0
    async with clients(end) as [client, other]:
        await client.put(a, b"1")
        await client.put(b, b"1")

        async def function(txn: Transaction) -> bytes | None:
            nonlocal attempts
            attempts += 1
            if attempts == 1:
                await other.put(b, b"2")
            txn.put(end.key("c"), b"")
            return await txn.get(a)

        assert await stm(client, function, isolation=isolation, prefetch=[a, b]) == b"1"
        assert attempts == 1


@pytest.mark.parametrize("ahead", [False, True], ids=["read", "fetched_ahead"])
@pytest.mark.parametrize("isolation", [Isolation.SERIALIZABLE_SNAPSHOT, Isolation.SERIALIZABLE])
async def test_compacted_snapshot_is_a_conflict(end: End, isolation: Isolation, ahead: bool) -> None:
    attempts = 0
    async with clients(end) as [client, other]:

        async def function(txn: Transaction) -> bytes | None:
            nonlocal attempts
            attempts += 1
            await txn.get(end.key("a"))
            if attempts == 1:
                await other.put(end.key("b"), b"1")
                await other.compact((await other.put(end.key("b"), b"2")).revision)
            return await txn.get(end.key("b"))

        assert await stm(client, function, isolation=isolation, prefetch=[end.key("a")] if ahead else []) == b"2"
        assert attempts == 2


@levels
async def test_read_only_transaction_writes_nothing(end: End, isolation: Isolation) -> None:
    async with clients(end, 1) as [client]:
        await client.put(end.key("a"), b"1")

        async def function(txn: Transaction) -> bytes | None:
            return await txn.get(end.key("a"))

        async with client.watch_prefix(end.key()) as watch:
            assert await stm(client, function, isolation=isolation) == b"1"
            await client.delete(end.key("a"))
            assert (await anext(watch)).kind is EventKind.DELETE, "nothing was written before it"


@checked_levels
@pytest.mark.parametrize("second", ["a", "b"])
async def test_concurrent_reads_of_an_attempt_agree(end, isolation, second, monkeypatch) -> None:
    async with clients(end, 1) as [client]:
        request, in_turn, values = client.request, anyio.Lock(), []

        async def read_then_change(get):
            async with in_turn:
                page = await request(get)
                await client.txn(success=[Put(end.key(name), b"%d" % page.revision) for name in "ab"])
                return page

        async def read(txn, name):
            values.append(await txn.get(end.key(name)))

        async def read_both(txn):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(read, txn, "a")
                tasks.start_soon(read, txn, second)

        monkeypatch.setattr(client, "request", read_then_change)
        with pytest.raises(TooManyConflicts):
            await stm(client, read_both, isolation=isolation, attempts_max=1)
        assert (values == [None, None]) == (second == "a" or isolation._is_snapshot)
