"""Splits a list of endpoints as etcdctl does: it is one record of CSV, so each endpoint may be in double quotes."""

from __future__ import annotations

import csv


def split_endpoints(text: str) -> list[str]:
    """Ignores empty items, and white space around items. Raises ValueError."""
    line = " ".join(text.strip().splitlines())
    try:
        [items] = csv.reader([line], skipinitialspace=True, strict=True)
    except csv.Error as error:
        raise ValueError(f"invalid quotes in the list of endpoints ({error})") from error
    return [item.strip() for item in items if item.strip()]
