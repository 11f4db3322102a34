"""`trimaran check perf`: measures for a minute whether a cluster can handle a load of puts.

The load comes from this single Python process. Unlike etcdctl, it cannot reach the largest loads, and says so.
Source: etcd etcdctl/ctlv3/command/check.go (loads, limits, lines).
"""

from __future__ import annotations

import math
import secrets
import sys
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from statistics import pstdev

import click
import trio

from trimaran.api.errors import ApiError
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, EXIT_BAD_FEATURE, EXIT_ERROR, EXIT_INVALID_INPUT, Failed
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings, command, credentials
from trimaran_cli.ctl.gotext import quote
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.session import connected, run_trio
from trimaran_cli.values import Duration
from trimaran_client.client import Client
from trimaran_client.remote.connecting import RemoteClient, connect

#: Load: (puts per second, clients).
_LOADS = {"s": (150, 50), "m": (1000, 200), "l": (8000, 500), "xl": (15000, 1000)}
_ALIASES = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}
_KEY_BYTES = 256
_VALUE = bytes(1024)
#: The limits for a pass: a fraction of the load, and seconds.
_THROUGHPUT_MIN = 0.9
_SLOWEST_MAX_S = 0.5
_DEVIATION_MAX_S = 0.1
_CLEANUP_S = 30.0


@command("perf")
@click.option(
    "--load",
    default="s",
    show_default=True,
    help="Workload size: s, m, l or xl (150, 1000, 8000 or 15000 puts per second).",
)
@click.option(
    "--prefix", default="/etcdctl-check-perf/", show_default=True, help="Prefix of the keys that are written."
)
@flag("--auto-compact", help="Compact after the test.")
@flag("--auto-defrag", help="Defragment after the test.")
@click.option(
    "--duration",
    type=Duration(),
    default="60s",
    show_default=True,
    help="Duration of the test; etcdctl's is one minute.",
)
def perf(settings: Settings, words: tuple[str, ...], load: str, prefix: str, **flags: float) -> None:  # noqa: ARG001
    """Put keys for a minute, at a fixed rate, and check the throughput, the slowest put and the deviation."""
    load = _ALIASES.get(load, load)
    if load not in _LOADS:
        raise Failed(f"unknown load option {load}", EXIT_BAD_FEATURE, f"--load must be one of {', '.join(_LOADS)}")
    rate, clients = _LOADS[load]
    name, password = credentials(settings.user, settings.password, "Password")
    settings = replace(settings, user=name, password=password)
    trial = Trial(settings, key_bytes(prefix), rate, clients, flags["duration"])
    run_trio(lambda: trial.run(compacts=bool(flags["auto_compact"]), defragments=bool(flags["auto_defrag"])))
    if not _print_verdict(trial):
        click.echo("FAIL")
        sys.exit(EXIT_ERROR)
    click.echo("PASS")


@dataclass
class Trial:
    settings: Settings
    prefix: bytes
    rate: int
    clients: int
    duration_s: float
    took_s: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    total_s: float = 0.0

    async def run(self, *, compacts: bool, defragments: bool) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(self._client()) for _ in range(self.clients)]
            page = await clients[0].get_prefix(self.prefix, limit=1)
            if page.kvs:
                shown = self.prefix.decode(errors="backslashreplace")
                raise Failed(
                    f"prefix {quote(self.prefix)} has keys. Delete with 'etcdctl del --prefix {shown}' first",
                    EXIT_INVALID_INPUT,
                )
            try:
                await self._load(clients)
            finally:
                with trio.CancelScope(shield=True):
                    await self._clean_up(clients[0], compacts=compacts)
            if defragments:
                await _defragment(clients[0])

    def _client(self) -> connect:
        try:
            return connected(self.settings)
        except (ValueError, OSError) as error:
            raise Failed(str(error), EXIT_BAD_ARGS) from error

    async def _load(self, clients: list[RemoteClient]) -> None:
        send, receive = trio.open_memory_channel[bytes](0)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for client in clients:
                nursery.start_soon(self._put_all, client, receive)
            async with send:
                await self._pace(send, began)
        self.total_s = trio.current_time() - began

    async def _pace(self, send: trio.MemorySendChannel[bytes], began: float) -> None:
        """Send keys at the load's rate. If no client is free to take one, the lost time is not made up for."""
        due = began
        with trio.move_on_at(began + self.duration_s), counting("putting", self.duration_s) as show:
            while True:
                await trio.sleep_until(due)
                await send.send(self.prefix + secrets.token_bytes(8).ljust(_KEY_BYTES, b"\0"))
                due = max(due + 1 / self.rate, trio.current_time() - 1 / self.rate)
                show(trio.current_time() - began)

    async def _put_all(self, client: Client, keys: trio.MemoryReceiveChannel[bytes]) -> None:
        async for key in keys:
            began = trio.current_time()
            try:
                await client.put(key, _VALUE)
            except ApiError as error:
                self.errors[text_of(error)] += 1
            else:
                self.took_s.append(trio.current_time() - began)

    async def _clean_up(self, client: RemoteClient, *, compacts: bool) -> None:
        patient = client.using(timeout_s=_CLEANUP_S)
        try:
            deleted = await patient.delete_prefix(self.prefix)
        except ApiError as error:
            click.echo(f"FAIL: Cleanup failed during key deletion: ERROR({text_of(error)})")
            return
        if compacts:
            click.echo(f"Compacting with revision {deleted.revision}")
            await patient.compact(deleted.revision, physical=True)
            click.echo(f"Compacted with revision {deleted.revision}")

    @property
    def rate_reached(self) -> float:
        return len(self.took_s) / self.total_s if self.total_s else 0.0


async def _defragment(client: RemoteClient) -> None:
    for endpoint in client.endpoints:
        click.echo(f"Defragmenting {quote(endpoint)}")
        await client.maintenance.defragment(endpoint)
        click.echo(f"Defragmented {quote(endpoint)}")


def _print_verdict(trial: Trial) -> bool:
    passed = True
    if trial.errors:
        click.echo("FAIL: too many errors")
        for text, count in trial.errors.items():
            click.echo(f"FAIL: ERROR({text}) -> {count}")
        passed = False
    slowest = max(trial.took_s, default=math.inf)
    deviation = pstdev(trial.took_s) if trial.took_s else math.inf
    reached = int(trial.rate_reached) + 1
    if trial.rate_reached / trial.rate <= _THROUGHPUT_MIN:
        click.echo(f"FAIL: Throughput too low: {reached} writes/s")
        passed = False
    else:
        click.echo(f"PASS: Throughput is {reached} writes/s")
    if slowest > _SLOWEST_MAX_S:
        click.echo(f"Slowest request took too long: {slowest:f}s")
        passed = False
    else:
        click.echo(f"PASS: Slowest request took {slowest:f}s")
    if deviation > _DEVIATION_MAX_S:
        click.echo(f"Stddev too high: {deviation:f}s")
        return False
    click.echo(f"PASS: Stddev is {deviation:f}s")
    return passed
