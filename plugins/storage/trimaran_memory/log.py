"""The Raft log in memory.

Owns a list of entries and the index before its first one. Entries are stored without a copy, because they are immutable
by contract.
Invariant: entry i of the list has index `start_index + 1 + i`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from trimaran.hooks.storage import LogContents, check_append
from trimaran.order import Entry, HardState


@dataclass(slots=True)
class LogImage:
    """The contents of a log, independent of the store that has it open."""

    hard_state: HardState = field(default_factory=HardState)
    start_index: int = 0
    start_term: int = 0
    entries: list[Entry] = field(default_factory=list)


class MemoryLog:
    __slots__ = ("_image",)

    def __init__(self, image: LogImage | None = None) -> None:
        self._image = image or LogImage()

    def load(self) -> LogContents:
        image = self._image
        return LogContents(image.hard_state, image.start_index, image.start_term, list(image.entries))

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        image = self._image
        if entries:
            first = check_append(entries, image.start_index, image.start_index + len(image.entries))
            image.entries[first - image.start_index - 1 :] = entries
        if hard_state is not None:
            image.hard_state = hard_state

    def compact(self, index: int, term: int) -> None:
        image = self._image
        last = image.start_index + len(image.entries)
        if index > last:
            raise ValueError(f"cannot compact to index {index}: the log ends at {last}")
        if index > image.start_index:
            del image.entries[: index - image.start_index]
            image.start_index, image.start_term = index, term

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        image = self._image
        image.entries = []
        image.start_index, image.start_term, image.hard_state = index, term, hard_state

    def close(self) -> None:
        """Nothing to release; the owner of the image keeps it."""
