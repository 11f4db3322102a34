"""The parts that do a member's background work. trimaran_upkeep implements them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.hooks.log import Logger
from trimaran.member.base.steps import Steps
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.member.member import Member
from trimaran.runtime.base.optional import Part
from trimaran.runtime.storage.stores import Stores, StoreWork


class Duty(Protocol):
    """Once started, it runs as long as the member."""

    def start(self) -> None: ...


class CorruptionCheck(Duty, Protocol):
    """Compares the member's state with the other members'."""

    incomplete_since: float | None

    @property
    def is_blamed(self) -> bool: ...
    def check_own(self) -> Steps: ...
    def confirm(self) -> None: ...


_InTurn = Callable[[Callable[[], None]], None]
CORRUPTION_CHECK: Part[Callable[[Member, Logger, bool], CorruptionCheck]] = Part("corruption_check")
DUTIES: Part[Callable[[Member, Duty, VersionKeeper], None]] = Part("duties")
RECLAIMER: Part[Callable[[Member, Stores, StoreWork, _InTurn], Duty]] = Part("reclaimer")
