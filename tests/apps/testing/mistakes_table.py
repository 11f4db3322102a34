"""`python -m tests.apps.testing.mistakes_table`: the table of docs/reference/plugin-mistakes.md."""

from __future__ import annotations

from collections.abc import Iterator

import click

from tests.apps.testing.broken_logs import OUTAGE_MISTAKES
from tests.apps.testing.broken_plugins import BROKEN, BROKEN_AUTH
from tests.apps.testing.mistakes import MISTAKES, ON_A_SERVER


def table() -> str:
    rows = sorted(set(_rows()))
    lines = [f"| {kind} | {mistake} | `{test}` |" for kind, mistake, test in rows]
    return "\n".join(["| plugin | mistake | found by |", "|---|---|---|", *lines]) + "\n"


def _rows() -> Iterator[tuple[str, str, str]]:
    for mistake, (kind, _, test) in MISTAKES.items():
        yield kind, mistake, test
    for mistake, (_, test, _) in OUTAGE_MISTAKES.items():
        yield "order", mistake, test
    for mistake, test in ON_A_SERVER.items():
        yield "storage", mistake, test
    for mistake, (_, test) in BROKEN.items():
        yield "storage", mistake, test
    for mistake, defect in BROKEN_AUTH.items():
        yield "auth", mistake, defect.test


if __name__ == "__main__":
    click.echo(table(), nl=False)
