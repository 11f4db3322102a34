"""A logger that stores its events."""

from __future__ import annotations

from typing import Any


class KeptLog:
    """A logger that stores its events, for tests that fail."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []

    def debug(self, event: str, **values: Any) -> None:
        self.lines.append((event, values))

    info = warning = error = debug

    @property
    def refusals(self) -> list[str]:
        """The reasons for refused connections, in order, as trimaran_support.sockets logs them."""
        return [str(values["reason"]) for event, values in self.lines if event == "peer_refused"]
