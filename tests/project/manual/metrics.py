"""The reference of metrics: what members report with every built-in plugin that has metrics."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import trio

import trimaran
from tests.plugins.order.memory import ThreadedLog
from tests.project.manual.markdown import code, escaped, table
from trimaran.hooks.order import OrderPlugin
from trimaran.metrics.family import Family

_ARCHIVING = "trimaran_backup_newest_timestamp_seconds"


def metrics() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "policy.toml").write_text(
            '[roles.all]\nembedded = true\nallow = [{ prefix = "", access = "read" }]\n'
        )
        default = trio.run(_families, {"data_dir": folder / "default"})
        optional = {
            "With `--metrics extensive`": {"metrics": "extensive"},
            "With a shared log": {"order": OrderPlugin("memory", "", open_shared_log=lambda _: ThreadedLog())},
            "With access control plugins": {
                "authorization": "policy",
                "policy_file": folder / "policy.toml",
                "admission": "limits",
                "plugin_options": {"admission.limits": {"requests_per_second": 1000}},
                "audit_log": folder / "audit.log",
            },
            "With tasks and continuous backup": {"backup_url": folder / "archive"},
        }
        yield from _section("With etcd's names", [each for each in default if not each.name.startswith("trimaran_")])
        yield from _section("Specific to trimaran", [each for each in default if each.name.startswith("trimaran_")])
        known = {each.name for each in default}
        for number, (title, settings) in enumerate(optional.items()):
            found = trio.run(_families, {"data_dir": folder / str(number), **settings})
            yield from _section(title, [each for each in found if each.name not in known])


async def _families(settings: dict[str, Any]) -> list[Family]:
    async with trimaran.open_node(listen_client_urls="http://127.0.0.1:0", **settings) as node:
        frontend = node.node.frontends[0]
        # Most metrics of the backup appear once its task is running.
        with trio.fail_after(60):
            while "backup_url" in settings and _ARCHIVING not in [each.name for each in frontend.figures()]:
                await trio.sleep(0.01)
        return list(frontend.figures())


def _section(title: str, families: list[Family]) -> Iterator[str]:
    yield f"## {title}"
    rows = [[code(each.name), each.kind, ", ".join(map(code, each.labels)), escaped(each.help)] for each in families]
    yield table(["metric", "type", "labels", "description"], sorted(rows))
