"""`trimaran watch`: prints events as they arrive, or runs a program for each.

The ids and the term in headers (in json, fields and protobuf) are those of the member that responded when the watch
started.
Source: etcd etcdctl/ctlv3/command/watch_command.go.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar

import click
import trio

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.denials import show_profile_step
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, EXIT_INTERRUPTED, EXIT_INVALID_INPUT, Failed, bad_args
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import quote, split_line
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.orphans import reap_orphans
from trimaran_cli.ctl.printer import emit, show, unsupported
from trimaran_cli.ctl.printer_json import message_value
from trimaran_cli.ctl.printer_keys import kv_lines
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.session import run
from trimaran_cli.ctl.stdin import input_lines
from trimaran_cli.ctl.values import Int64
from trimaran_client.calls.watching import Watch
from trimaran_client.data.requests import WatchFrom, prefix_bounds
from trimaran_client.data.values import Event, EventKind, KeyValue, WatchBatch, WatchCompacted
from trimaran_client.remote.connecting import RemoteClient

_BAD_NUMBER = "bad number of arguments"
_CONFLICT = "bad number of arguments (found conflicting environment key)"


@command("watch", words="[KEY] [RANGE_END] [-- PROGRAM ARGUMENTS...]", runs_program=True)
@flag("-i", "--interactive", help="Read watches from standard input, one per line: watch KEY --prefix.")
@flag("--prefix", help="Match all keys that begin with KEY.")
@click.option("--rev", type=Int64(), default=0, help="Start at this revision.")
@flag("--prev-kv", help="Also print the previous key and value.")
@flag("--progress-notify", help="Print progress notifications while there are no events.")
def watch(settings: Settings, words: tuple[str, ...], program: list[str] | None, **flags: Any) -> None:
    """Watch KEY, or the keys in [KEY, RANGE_END), until Ctrl-C.

    With a PROGRAM, it runs for each event, with ETCD_WATCH_EVENT_TYPE, _KEY, _VALUE and _REVISION in its environment.
    The variables ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END can replace KEY and RANGE_END.
    """
    if settings.write_out == "table":
        raise unsupported("table")
    if flags.pop("interactive"):
        run(settings, Interactive(settings).run, log_in_first=True)
        return
    if program == []:
        bad_args("bad number of arguments (found separator --, but no commands)")
    request = watch_request(words, flags, has_program=program is not None)
    run(settings, partial(_follow, settings, request, program or []), log_in_first=True)


async def _follow(settings: Settings, request: WatchFrom, program: Sequence[str], client: RemoteClient) -> None:
    await WatchPrinter(settings, client, Watch(client.backend, request), program).run()
    raise Failed("watch is canceled by the server", EXIT_INTERRUPTED)


def watch_request(words: Sequence[str], flags: dict[str, Any], *, has_program: bool = False) -> WatchFrom:
    words = _with_environment(words, has_program)
    if not len(words) >= 1:
        bad_args(_BAD_NUMBER)
    key, end = key_bytes(words[0]), None
    if len(words) == 2:
        if flags["prefix"]:
            bad_args("`range_end` and `--prefix` are mutually exclusive")
        end = key_bytes(words[1]) or None
    if flags["prefix"]:
        key, end = prefix_bounds(key)
    return WatchFrom(key, end, flags["rev"], flags["prev_kv"], flags["progress_notify"])


def _with_environment(words: Sequence[str], has_program: bool) -> Sequence[str]:
    key, end = os.environ.get("ETCDCTL_WATCH_KEY", ""), os.environ.get("ETCDCTL_WATCH_RANGE_END", "")
    if end and not key:
        bad_args(f"ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={quote(end)}")
    if not key:
        return words
    if words:
        bad_args(_CONFLICT if not has_program else f"{_CONFLICT[:-1]}; unset ETCDCTL_WATCH_KEY)")
    return [key, end] if end else [key]


@dataclass
class WatchPrinter:
    """One watch, until the server ends it."""

    settings: Settings
    client: RemoteClient
    watch: Watch
    program: Sequence[str] = ()
    #: Whether the watch is active, as far as known here.
    open: bool = False
    _header: pb.ResponseHeader = field(default_factory=pb.ResponseHeader)
    #: In all watches: with --interactive, their programs run concurrently.
    _programs_running: ClassVar[int] = 0

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs until the server has ended the watch, and prints the reason.

        Counts as started when the watch is active or ended.
        """
        try:
            if self.settings.write_out != "simple":
                status = await call(self.client, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
                self._header = status.header
            async with self.watch:
                self.open = True
                task_status.started()
                async for batch in self.watch.batches():
                    await self._report(batch)
        except ApiError as error:
            self._print_end(error, error.compact_revision if isinstance(error, WatchCompacted) else 0)
            if not self.open:
                task_status.started()
        finally:
            self.open = False

    async def _report(self, batch: WatchBatch) -> None:
        if not batch.events:
            emit([f"progress notify: {batch.revision}"])
        self._show(self._response(batch), canceled=False)
        for event in batch.events if self.program else ():
            await self._run_program(event, batch.revision)

    def _print_end(self, error: ApiError, compact_revision: int) -> None:
        click.echo(f"watch was canceled ({text_of(error)})", err=True)
        show_profile_step(error)
        self._show(
            self._response(WatchBatch(self._header.revision, ())), canceled=True, compact_revision=compact_revision
        )

    def _response(self, batch: WatchBatch) -> pb.WatchResponse:
        header = pb.ResponseHeader()
        header.CopyFrom(self._header)
        header.revision = batch.revision
        return pb.WatchResponse(header=header, events=[_event(event) for event in batch.events])

    def _show(self, response: pb.WatchResponse, *, canceled: bool, compact_revision: int = 0) -> None:
        show(
            self.settings,
            response,
            lambda: _lines(self.settings, response),
            json=lambda: {
                "Header": message_value(response.header),
                "Events": [message_value(event) for event in response.events],
                "CompactRevision": compact_revision,
                "Canceled": canceled,
                "Created": False,
            },
        )

    async def _run_program(self, event: Event, revision: int) -> None:
        environment = {
            **os.environ,
            "ETCD_WATCH_REVISION": str(revision),
            "ETCD_WATCH_EVENT_TYPE": quote(event.kind.name),
            "ETCD_WATCH_KEY": quote(event.kv.key),
            "ETCD_WATCH_VALUE": quote(event.kv.value),
        }
        WatchPrinter._programs_running += 1
        try:
            done = await trio.run_process(list(self.program), env=environment, check=False)
        except OSError as error:
            raise Failed(f"command {list(self.program)} error ({error})") from error
        finally:
            WatchPrinter._programs_running -= 1
        if not WatchPrinter._programs_running:
            reap_orphans()
        if done.returncode:
            raise Failed(f"command {list(self.program)} error (exit status {done.returncode})")


def _event(event: Event) -> pb.Event:
    kind = pb.Event.DELETE if event.kind is EventKind.DELETE else pb.Event.PUT
    response = pb.Event(type=kind, kv=_kv(event.kv))
    if event.prev_kv is not None:
        response.prev_kv.CopyFrom(_kv(event.prev_kv))
    return response


def _kv(kv: KeyValue) -> pb.KeyValue:
    return pb.KeyValue(
        key=kv.key,
        value=kv.value,
        create_revision=kv.create_revision,
        mod_revision=kv.mod_revision,
        version=kv.version,
        lease=kv.lease,
    )


def _lines(settings: Settings, response: pb.WatchResponse) -> list[str | bytes]:
    lines: list[str | bytes] = []
    for event in response.events:
        lines.append("DELETE" if event.type else "PUT")
        if event.HasField("prev_kv"):
            lines.extend(kv_lines(settings, [event.prev_kv]))
        lines.extend(kv_lines(settings, [event.kv]))
    return lines


@dataclass
class Interactive:
    """`watch -i`: starts a watch for each line of standard input; exits at EOF."""

    settings: Settings
    _watches: list[WatchPrinter] = field(default_factory=list)

    async def run(self, client: RemoteClient) -> None:
        lines = input_lines()
        async with trio.open_nursery() as nursery:
            while line := await trio.to_thread.run_sync(next, lines, "", abandon_on_cancel=True):
                await self._run_line(line.rstrip("\n"), client, nursery)
            raise Failed("error reading watch request line: EOF", EXIT_INVALID_INPUT)

    async def _run_line(self, line: str, client: RemoteClient, nursery: trio.Nursery) -> None:
        words = _words(line)
        if not words:
            click.echo(f"Invalid command: {line} (watch and progress supported)", err=True)
        elif words[0] == "progress":
            for each in self._watches:
                if each.open:
                    await each.watch.request_progress()
        elif words[0] != "watch":
            click.echo(f"Invalid command {line} (only support watch)", err=True)
        else:
            await self._begin(line, words[1:], client, nursery)

    async def _begin(self, line: str, words: list[str], client: RemoteClient, nursery: trio.Nursery) -> None:
        try:
            params = watch.make_context("watch", words).params
            program = params["program"] or []
            request = watch_request(params["words"], params, has_program=bool(program))
        except click.UsageError as error:
            raise Failed(error.format_message(), EXIT_BAD_ARGS) from error
        except Failed as failure:
            click.echo(f"Invalid command {line} ({failure.message})", err=True)
            return
        watching = WatchPrinter(self.settings, client, Watch(client.backend, request), program)
        self._watches.append(watching)
        await nursery.start(watching.run)


def _words(line: str) -> list[str]:
    try:
        return split_line(line)
    except ValueError as error:
        raise Failed(str(error), EXIT_INVALID_INPUT) from error
