"""Histories and reverts for threads."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from trimaran_client.blocking.adapters import Adapter, Forwarded, IteratorAdapter
from trimaran_client.blocking.pulling import PullSeveral
from trimaran_client.threads.portal import Portal
from trimaran_client.undo.history import Change, History, arrived_changes
from trimaran_client.undo.revert import Revert, RevertPreview
from trimaran_client.undo.steps import RevertStep
from trimaran_client.undo.writer import RevertResult


class BlockingHistory(IteratorAdapter[Change], Adapter[History]):
    def __init__(self, portal: Portal[Any], inner: History) -> None:
        super().__init__(portal, inner)
        self._items = PullSeveral(portal, partial(arrived_changes, inner))

    first_revision = Forwarded[int]()
    last_revision = Forwarded[int]()


class BlockingRevert(Adapter[Revert]):
    """For one thread at a time. Progress callbacks and a `source` run in the client's thread."""

    preview = Forwarded[RevertPreview]()
    result = Forwarded[RevertResult]()
    seen_revision = Forwarded[int]()

    def steps(self) -> Iterator[RevertStep]:
        """The preview key by key, in key order."""
        return self._inner.steps()

    def apply(self, on_progress: Callable[[RevertResult], None] | None = None) -> RevertResult:
        """Same as Revert.apply: makes the writes of the preview."""
        return self._run(Revert.apply, on_progress)
