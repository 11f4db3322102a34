"""A node's admission checks and observers, which run beside the replica's authorizers, and share their threads."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from trimaran.hooks.loader import ADMISSION, OBSERVER, Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.policy import AdmissionCheck, Observer
from trimaran.member.access.authorization import AccessControl
from trimaran.metrics.family import Family, FamilyKind, labelled
from trimaran.runtime.access.policy import Policies
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.pipeline.admission import Check
from trimaran_server.pipeline.observers import ObserverQueue, ObserverQueues
from trimaran_server.pipeline.pipeline import Pipeline

_OBSERVER_METRICS: Final = (
    (FamilyKind.GAUGE, "trimaran_observer_queued_events", "Events that wait for an observer.", "waiting"),
    (FamilyKind.COUNTER, "trimaran_observer_dropped_events_total", "Events that an observer missed.", "dropped"),
    (FamilyKind.COUNTER, "trimaran_observer_refused_requests_total", "Requests refused for an observer.", "refused"),
)


class PipelinePolicies(Policies):
    """When it closes, observers get the last events."""

    def __init__(self, log: Logger) -> None:
        super().__init__(log)
        self._checks: list[Check] = []
        self._queues: list[ObserverQueue] = []
        self._observers: ObserverQueues | None = None

    def _open(self, config: NodeConfig, plugins: Plugins) -> None:
        super()._open(config, plugins)
        checks = self._opened(config, plugins, ADMISSION, config.admission, AdmissionCheck)
        self._checks = [Check(*each) for each in checks]
        if config.observers:
            self._observers = ObserverQueues()
            for name, observer in self._opened(config, plugins, OBSERVER, config.observers, Observer):
                self._queues.append(self._observers.open(name, observer, self.log, self._arrive))
        self._summarize([check.name for check in self._checks], [queue.name for queue in self._queues])

    async def _close(self) -> None:
        for queue in self._queues:
            await queue.close()
        await super()._close()

    def make_pipeline(self, access: AccessControl) -> Pipeline:
        return Pipeline(access, self._checks, self._observers)

    @property
    def are_required(self) -> list[bool]:
        """Whether each observer is required, in the order of the configuration."""
        return [queue.required for queue in self._queues]

    @property
    def problem(self) -> str:
        """Why writes are refused; empty if they are not."""
        return "" if self._observers is None else self._observers.problem

    def _counters(self) -> Iterator[Family]:
        yield from self._failure_counts([check.name for check in self._checks])
        for kind, name, text, attribute in _OBSERVER_METRICS if self._queues else ():
            yield labelled(kind, name, text, "observer", {each.name: getattr(each, attribute) for each in self._queues})
