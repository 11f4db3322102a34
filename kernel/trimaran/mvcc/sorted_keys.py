"""Bulk work on sorted keys, with a cost that depends on the number of keys that change.

A SortedList changes many values either one by one, which takes 2 us each, or by sorting all again, which cannot be done in
slices. So these functions edit its sublists, as its documentation describes them ("Implementation Details").
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Generator
from typing import Any, Final

from sortedcontainers import SortedList

_SORT_SLICE_KEYS: Final = 20_000
#: From this many changes of one sublist on, a pass over it is faster than a search for each.
_PASS_KEYS: Final = 32


def add_all(ordered: SortedList[bytes], keys: list[bytes]) -> None:
    """Add ascending keys that it does not have."""
    inner: Any = ordered
    if not inner._lists:
        ordered.update(keys)
        return
    at = 0
    while at < len(keys):
        number, end = _next_run(inner._maxes, keys, at)
        sublist: list[bytes] = inner._lists[number]
        if end - at < _PASS_KEYS:
            for key in keys[at:end]:
                insort(sublist, key)
        else:
            sublist = sorted(sublist + keys[at:end])
        _replace(inner, number, sublist)
        at = end
    inner._len += len(keys)


def remove_all(ordered: SortedList[bytes], keys: list[bytes]) -> None:
    """Remove ascending keys that it has."""
    inner: Any = ordered
    at = 0
    while at < len(keys):
        number, end = _next_run(inner._maxes, keys, at)
        sublist: list[bytes] = inner._lists[number]
        first = bisect_left(sublist, keys[at])
        if sublist[first + end - at - 1] == keys[end - 1]:
            del sublist[first : first + end - at]
        else:
            for key in keys[at:end]:
                del sublist[bisect_left(sublist, key)]
        _replace(inner, number, sublist)
        at = end
    inner._len -= len(keys)


def _next_run(maxes: list[bytes], keys: list[bytes], at: int) -> tuple[int, int]:
    """The sublist for `keys[at]`, and the end of the keys that belong in it."""
    number = bisect_left(maxes, keys[at])
    if number >= len(maxes) - 1:
        return len(maxes) - 1, len(keys)
    return number, bisect_right(keys, maxes[number], at)


def _replace(inner: Any, number: int, sublist: list[bytes]) -> None:
    """A sublist that is short is joined with a neighbour, and one that is long is split."""
    first, load = number, inner._load
    if number and len(sublist) < load // 2:
        first -= 1
        sublist = inner._lists[first] + sublist
    elif len(sublist) < load // 2 and len(inner._lists) > 1:
        number += 1
        sublist = sublist + inner._lists[number]
    count = 1 if 0 < len(sublist) < load else len(sublist) // load
    size = len(sublist)
    parts = [sublist] if count == 1 else [sublist[size * n // count : size * (n + 1) // count] for n in range(count)]
    inner._lists[first : number + 1] = parts
    inner._maxes[first : number + 1] = [part[-1] for part in parts]
    inner._index.clear()


def sorted_steps(keys: list[bytes]) -> Generator[None, None, list[bytes]]:
    """Sort in steps: first small runs, then merges of two (sorting two runs is one linear merge)."""
    runs = []
    for start in range(0, len(keys), _SORT_SLICE_KEYS):
        runs.append(sorted(keys[start : start + _SORT_SLICE_KEYS]))
        yield
    while len(runs) > 1:
        merged = []
        for i in range(0, len(runs), 2):
            merged.append(sorted(runs[i] + runs[i + 1]) if i + 1 < len(runs) else runs[i])
            yield
        runs = merged
    return runs[0] if runs else []
