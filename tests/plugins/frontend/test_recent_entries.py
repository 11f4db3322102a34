"""The buffer from which a continuous backup reads."""

import tracemalloc

from trimaran.order import Entry, EntryKind
from trimaran_server.services.maintenance.recent_entries import BYTES_MAX, RecentEntries


def test_large_entries_take_no_more_memory_than_the_limit():
    recent = RecentEntries(0)
    tracemalloc.start()
    try:
        for index in range(1, 60):
            recent.add([Entry(1, index, EntryKind.NORMAL, bytes([index]) * 1_400_000)], 1, 0)
        assert tracemalloc.get_traced_memory()[0] <= BYTES_MAX
    finally:
        tracemalloc.stop()
    assert recent.entry(59).data == bytes([59]) * 1_400_000
