"""All programs of a run."""

from __future__ import annotations

from typing import Any


class Programs:
    def __init__(self, _world: Any) -> None:
        self.faults: dict[str, Any] = {}

    def start(self, wanted: Any) -> None: ...
    def heal(self) -> None: ...
    def kill(self) -> None: ...
    def check_final(self) -> None: ...
