"""The world of a scripted test (script.py): it has no supervisor and no operator, and keeps what its members log.

Invariant: only the script starts a member.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from trimaran.failures import StartupError
from trimaran.hooks.storage import StorageError
from trimaran.state.membership import MemberInfo
from trimaran_testing.sim.features import FeatureSettings
from trimaran_testing.sim.plan_types import RunPlan
from trimaran_testing.sim.world import World

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host


class ScriptedSettings(FeatureSettings):
    """Adds fields of NodeConfig: `common` for all members, and `own` for one."""

    def __init__(self, world: ScriptedWorld) -> None:
        super().__init__(world.plan, world.folder)
        self.common: dict[str, Any] = {}
        self.own: defaultdict[Host, dict[str, Any]] = defaultdict(dict)

    def settings(self, host: Host) -> dict[str, Any]:
        return super().settings(host) | self.common | self.own[host]


class ScriptedWorld(World):
    """Attributes can be read at any time.

    Attributes:
        log: the events of all lives of all members, in order.
        errors: the error with which a member has stopped, until the script takes it.
    """

    features: ScriptedSettings

    def __init__(self, plan: RunPlan, trace: list[str]) -> None:
        super().__init__(plan, trace=trace)
        self.log: list[tuple[Host, str, Mapping[str, Any]]] = []
        self.errors: dict[Host, BaseException] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        with super().running():
            self.features = ScriptedSettings(self)
            yield

    def add_host(self, own: MemberInfo, state: str, members: Sequence[MemberInfo]) -> Host:
        self.hosts.append(host := self._make_host(own, state, members))
        return host

    def heal(self) -> None:
        """End every fault. Unlike the calm of a plan, this promises nothing: the script may keep members stopped."""
        self._heal()
        self.calm_since_us = self.recorder.calm = None

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        self.log.append((host, event, values))
        super().logged(host, event, values)

    def stopped(self, host: Host, error: BaseException) -> bool:
        if not isinstance(error, (StartupError, StorageError)):
            return False
        self.errors[host] = error
        self.crashed(host, str(error))
        return True

    def _start(self, host: Host, life: int) -> None:
        """Does nothing: there is no supervisor."""

    def _operate(self) -> None:
        """Does nothing: there is no operator."""
