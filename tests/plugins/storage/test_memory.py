"""The pages of the in-memory storage backend, compared with a dict."""

from __future__ import annotations

from random import Random

import pytest

from tests.plugins.storage.batches import batch, record
from trimaran_memory.state import MemoryState
from trimaran_memory.table import PAGE_ROWS, Table


@pytest.mark.parametrize("seed", range(4))
def test_a_table_matches_a_dict_as_it_grows_and_shrinks_and_its_copies_are_unchanged(seed: int) -> None:
    chance, table, model, copies = Random(seed), Table(), {}, []
    for deleting in (0.1, 0.9, 0.3, 1.0):
        for key in chance.sample(range(1000), 1000):
            row = None if chance.random() < deleting else (key, chance.random())
            assert table.set((key,), row) == model.pop(key, None)
            assert table.get((key,)) == row
            if row is not None:
                model[key] = row
            if key % 20 == 0:
                rows, limit = sorted(model.values()), chance.randrange(200)
                assert table.rows_from((key,), limit) == [each for each in rows if each[0] >= key][:limit]
                assert all(PAGE_ROWS // 4 <= len(page) <= PAGE_ROWS for page in table.pages[:-1])
                copies.append((table.copy(), rows))
    assert table.pages == []
    for copy, rows in copies:
        assert list(copy.rows()) == rows


def test_rows_added_at_the_end_fill_the_last_page_and_touch_no_other() -> None:
    table = Table()
    table.extend([(key,) for key in range(PAGE_ROWS + 1)])
    first = table.pages[0]
    table.extend([(key,) for key in range(PAGE_ROWS + 1, 3 * PAGE_ROWS)])
    assert table.pages[0] is first
    assert [len(page) for page in table.pages] == [PAGE_ROWS] * 3
    assert list(table.rows()) == [(key,) for key in range(3 * PAGE_ROWS)]


def test_a_record_that_is_committed_again_counts_once() -> None:
    again, once = MemoryState(), MemoryState()
    again.commit(batch(record(2), record(4, value=b"longer")))
    again.commit(batch(record(3), record(4), record(5)))
    once.commit(batch(*map(record, range(2, 6))))
    assert again.revisions((0, 0), 9) == once.revisions((0, 0), 9)
    assert again.size() == once.size()
