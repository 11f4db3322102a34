"""Tables in etcdctl's style: centred headings in capitals, right-aligned cells, no line breaks in cells."""

from __future__ import annotations

from io import StringIO

from rich.box import Box
from rich.console import Console
from rich.table import Column
from rich.table import Table as RichTable
from rich.text import Text

from trimaran_cli.ctl.printer import Table

_BOX = Box("+-++\n| ||\n+-++\n| ||\n+-++\n+-++\n| ||\n+-++\n", ascii=True)
_PADDING = 3


def table_text(table: Table) -> str:
    headings = [heading.upper() for heading in table.headings]
    columns = zip(headings, *table.rows, strict=True)
    widths = [max(Text(cell).cell_len for cell in column) for column in columns]
    drawn = RichTable(
        *[
            Column(Text(heading, justify="center"), justify="right", no_wrap=True, min_width=width)
            for heading, width in zip(headings, widths, strict=True)
        ],
        box=_BOX,
    )
    for row in table.rows:
        drawn.add_row(*[Text(cell) for cell in row])
    console = Console(file=StringIO(), width=sum(widths) + _PADDING * len(widths) + 2, color_system=None)
    with console.capture() as captured:
        console.print(drawn)
    return captured.get()
