"""KeyCounts: after it drops old entries, `since` shows from which revision it is still complete."""

from __future__ import annotations

import random

from trimaran.mvcc.key_counts import KeyCounts


def test_key_count_change_is_creations_minus_deletions() -> None:
    key_counts = KeyCounts(since=10)
    for main, key, birth in ((11, b"a", True), (12, b"b", True), (12, b"a", False), (13, b"a", True)):
        key_counts.record(main, key, birth=birth)
    assert key_counts.gained(b"a", None, 10) == 2
    assert key_counts.gained(b"a", b"b", 12) == 1
    assert key_counts.gained(b"a", b"b", 11) == 0
    assert key_counts.gained(b"a", None, 13) == 0
    assert key_counts.since_count(11) == 3
    key_counts.undo(13)
    assert key_counts.gained(b"a", None, 10) == 1


def test_forgetting_advances_the_oldest_complete_revision() -> None:
    rng = random.Random(1)
    key_counts = KeyCounts(entries_kept=8)
    live: dict[int, set[bytes]] = {0: set()}
    for main in range(1, 200):
        now = set(live[main - 1])
        for key in rng.sample([b"a", b"b", b"c", b"d"], rng.randint(1, 3)):
            key_counts.record(main, key, birth=key not in now)
            now ^= {key}
        live[main] = now
        assert main - key_counts.since <= 16
        for revision in range(key_counts.since, main + 1):
            assert len(now) - key_counts.gained(b"", None, revision) == len(live[revision])
