"""The link over which a damaged member fetches another member's state. The damaged member dials.

It sends the lowest applied index that it can use. The source responds with a refusal, or with progress reports while it
writes its snapshot, then the snapshot's position, and then the stream of transfer.py. Any member can be the source, with
or without a leader: what it has applied is committed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from struct import Struct
from typing import IO, Final

import trio

from trimaran.hooks.storage import StateSnapshot, StorageError
from trimaran.hooks.transport import Link, LinkError
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Future
from trimaran.member.member import Member
from trimaran.order import ConfState, SnapshotMeta
from trimaran.runtime.base.waiting import wait_for
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.cluster import transfer
from trimaran.runtime.cluster.damage import is_blamed
from trimaran.runtime.storage.spool import IncomingFile, Spool, SpooledSnapshot, write_dump
from trimaran.runtime.storage.stores import StoreWork

_REQUEST: Final = Struct(">Q")
_POSITION: Final = Struct(">QQ")
_REFUSED, _WRITING, _READY = b"N", b"W", b"Y"
_REPORT_S: Final = 1.0


class SilentSourceError(LinkError):
    """The source has hung, or is slower than expected."""


async def fetch_state(
    link: Link, index_min: int, silence_s: float, spool: Spool, worker: Worker
) -> tuple[SnapshotMeta, IncomingFile]:
    """A complete and verified snapshot. Raises LinkError; NoSpaceError or OSError if it cannot be stored."""
    await link.send([_REQUEST.pack(index_min)])
    parts = transfer.Parts(partial(_receive_within, link, silence_s))
    while (head := await anext(parts, b"")) == _WRITING:
        pass
    if head[:1] != _READY or len(head) != 1 + _POSITION.size:
        raise LinkError(f"{link.remote} sent no state: {head[1:].decode('utf-8', 'replace') or 'it closed the link'}")
    file = await transfer.receive_file(link, parts, spool, worker)
    try:
        await transfer.acknowledge(link)
    except LinkError:
        pass  # the snapshot is complete and verified; only the source misses the acknowledgement
    except BaseException:
        file.close()
        raise
    index, term = _POSITION.unpack(head[1:])
    return SnapshotMeta(index, term, ConfState()), file


async def _receive_within(link: Link, silence_s: float) -> Sequence[bytes]:
    with trio.move_on_after(silence_s):
        return await link.receive()
    raise SilentSourceError(f"{link.remote} has sent nothing for {silence_s:g} s")


async def send_state(
    link: Link, member: Member, work: StoreWork, worker: Worker, is_installing: Callable[[], bool]
) -> None:
    """Serve one request. Raises LinkError."""
    request = b"".join(await _receive_within(link, member.config.request_timeout_s))
    if len(request) != _REQUEST.size:
        raise LinkError(f"{link.remote} sent a malformed request for the state")
    index, term = member.machine.applied_index, member.machine.applied_term
    if not member.allows(Use.STATE) or is_installing() or not member.machine.members:
        result: SpooledSnapshot | Exception = LinkError("it has no usable state itself")
    elif is_blamed(member):  # its copy would make a majority for a state that may be wrong
        result = LinkError("a CORRUPT alarm names it")
    elif index < _REQUEST.unpack(request)[0]:
        result = LinkError(f"it has only applied entry {index}")
    else:
        result = await _spooled(link, work)
    if isinstance(result, Exception):
        await link.send([_REFUSED + str(result).encode()])
        await _receive_within(link, member.config.request_timeout_s)  # the other side closes after reading
        return
    try:
        await transfer.send_file(link, _READY + _POSITION.pack(index, term), result, worker)
    except (StorageError, OSError) as error:
        raise LinkError(f"the state cannot be sent to {link.remote}: {error}") from error
    finally:
        result.close()


async def _spooled(link: Link, work: StoreWork) -> SpooledSnapshot | Exception:
    """A snapshot of the state as it is at the call. Progress is reported only if there is any, so a hung disk shows."""
    written = Future()
    has_progressed = is_abandoned = False

    def write(snapshot: StateSnapshot, file: IO[bytes]) -> Iterator[None]:
        nonlocal has_progressed
        for _ in write_dump(snapshot, file):
            if is_abandoned:
                raise LinkError("the link was closed")
            has_progressed = True
            yield

    work.spool(write, written.set)
    try:
        while not written.is_set:
            with trio.move_on_after(_REPORT_S):
                await wait_for(written.wait)
            if has_progressed:
                has_progressed = False
                await link.send([_WRITING])
    except BaseException:
        is_abandoned = True
        written.wait(lambda result: None if isinstance(result, Exception) else result.close())
        raise
    result: SpooledSnapshot | Exception = written.value
    return result
