"""Parts of a node whose code is outside the kernel. They are entry points of the private group `trimaran.kernel`.

Each is declared, with its type, in the module that uses it. tests/project/parts.py has mypy check the implementations.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, TypeVar

from trimaran.hooks.discovery import PluginError, import_plugin

T = TypeVar("T")


@dataclass(frozen=True)
class Part(Generic[T]):
    """A function or class of type T. Load it while the node starts: later, an upgrade may have replaced its files."""

    name: str

    def load(self) -> T:
        """Raises PluginError if the part is missing."""
        try:
            part: T = import_plugin("kernel", self.name)
        except PluginError as error:
            reason = error.__cause__ or error
            raise PluginError(
                f"the member needs its part {self.name!r}, which cannot be loaded ({reason}): reinstall trimaran"
            ) from error
        return part

    def find(self) -> T | None:
        """None if the part is missing. Only for parts that neither data nor access depends on."""
        try:
            return self.load()
        except PluginError:
            return None
