"""Parts of a node that the kernel can run without. They are entry points of the group `trimaran.kernel`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from trimaran.hooks.discovery import PluginError, import_plugin


def optional_part(name: str) -> Callable[..., Any]:
    """The part's function or class. If it is not installed, calling the result raises PluginError.

    Load parts while the node starts: later, an upgrade may have replaced their files.
    """
    try:
        part: Callable[..., Any] = import_plugin("kernel", name)
    except PluginError as error:
        reason = str(error)

        def missing(*_arguments: object) -> None:
            raise PluginError(reason)

        return missing
    return part
