"""Lays out tables without borders, and fits them to a terminal's width. Cells must be printable already."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from rich.cells import cell_len, set_cell_size

R = TypeVar("R")

_GAP: Final = "  "
#: A longer cell does not widen its column in the other rows.
_PADDED_MAX: Final = 60
#: Text is cut to this width before a column is left out.
_TEXT_WIDTH_MIN: Final = 26


@dataclass(frozen=True, slots=True)
class Column(Generic[R]):
    """Text is left-aligned and may be cut. Optional columns are left out from the right if the table is too wide."""

    heading: str
    cell: Callable[[R], str]
    is_text: bool = False
    is_optional: bool = False


def lay_out(columns: Sequence[Column[R]], rows: Sequence[R], width: int | None = None) -> list[str]:
    """The heading and one line for each row. Without `width`, nothing is cut or left out."""
    cells = [[column.heading, *map(column.cell, rows)] for column in columns]
    widths = {at: max(map(cell_len, each)) for at, each in enumerate(cells)}
    if width is not None:
        widths = _fitted(columns, widths, width)
        cells = [[cut(cell, widths.get(at, 1)) for cell in each] for at, each in enumerate(cells)]
    shown = [[_padded(cell, widths[at], columns[at].is_text) for cell in cells[at]] for at in widths]
    return [_GAP.join(line).rstrip() for line in zip(*shown, strict=True)]


def cut(text: str, width: int) -> str:
    return text if cell_len(text) <= width else set_cell_size(text, width - 1) + "…"


def _fitted(columns: Sequence[Column[R]], wanted: dict[int, int], width: int) -> dict[int, int]:
    """The widths of the columns to show, by index."""
    widths = {at: min(each, _TEXT_WIDTH_MIN) if columns[at].is_text else each for at, each in wanted.items()}

    def spare() -> int:
        return width - sum(widths.values()) - len(_GAP) * (len(widths) - 1)

    for at in reversed(wanted):
        if spare() < 0 and columns[at].is_optional:
            del widths[at]
    for at in widths:
        widths[at] = min(wanted[at], widths[at] + max(0, spare()))
    return widths


def _padded(cell: str, width: int, is_text: bool) -> str:
    padding = " " * (min(width, _PADDED_MAX) - cell_len(cell))
    return cell + padding if is_text else padding + cell
