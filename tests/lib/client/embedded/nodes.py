"""Runs a test body against an embedded in-memory node."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import trio

from trimaran.client import EmbeddedNode, NodeSettings, open_node


def settings(folder: Path, **more: Any) -> NodeSettings:
    return {"data_dir": folder / "data", "storage": "memory", **more}  # type: ignore[typeddict-item]


def run(folder: Path, body: Callable[[EmbeddedNode], Awaitable[None]], **more: Any) -> None:
    async def main() -> None:
        with trio.fail_after(60):
            async with open_node(**settings(folder, **more)) as node:
                await body(node)

    trio.run(main)
