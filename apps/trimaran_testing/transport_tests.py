"""The base class of the transport tests: each test has a new directory and its own pair of transports."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import ClassVar

import trio

from trimaran.hooks.transport import LinkError
from trimaran_testing.promises import fail, short
from trimaran_testing.recording import KeptLog
from trimaran_testing.transport_bench import Bench
from trimaran_testing.transport_members import Members

#: A test that takes longer than this has hung. On an idle machine, each takes less than a second.
_DEADLINE_S = 60.0


async def ends_in_link_error(doing: Awaitable[object], what: str) -> None:
    try:
        result = await doing
    except LinkError:
        return
    fail(f"{what} returned {short(result)}, but must raise LinkError with the reason")


class TransportTests(ABC):
    """Subclass PeerTransportContract (trimaran_testing.transport)."""

    #: For the options of the members.
    log: ClassVar[KeptLog] = KeptLog()

    @abstractmethod
    def open(self, folder: Path) -> Members:
        """The transport and two members, with their files in `folder`.

        Called once per test, which opens the transports.
        """

    def _run(self, test: Callable[[Bench], Awaitable[None]], folder: Path, *instruments: trio.abc.Instrument) -> None:
        self._run_with(self.open(folder), test, *instruments)

    def _run_with(
        self, members: Members, test: Callable[[Bench], Awaitable[None]], *instruments: trio.abc.Instrument
    ) -> None:
        async def bounded() -> None:
            async with Bench(members) as bench:
                with trio.fail_after(_DEADLINE_S):
                    await test(bench)

        trio.run(bounded, instruments=instruments)
