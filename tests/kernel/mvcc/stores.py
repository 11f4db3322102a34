"""Stores for tests, and operations that are applied to a store and to the model."""

from __future__ import annotations

import random
from collections import deque

from tests.kernel.mvcc.model import FakeView, Op
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.store import Store
from trimaran.mvcc.txn import WriteTxn


def new_store(view: FakeView | None = None) -> Store:
    store = Store(view or FakeView(), WriteBatch())
    store.load()
    return store


def run(txn: WriteTxn, ops: list[Op]) -> None:
    for kind, key, argument, lease in ops:
        if kind == "put":
            txn.put(key, argument, lease)
        else:
            txn.delete_range(key, argument)


def apply(store: Store, *ops: Op) -> list[Revision]:
    txn = store.write()
    run(txn, list(ops))
    txn.commit()
    return txn.records


def flush(store: Store) -> None:
    """Commit the current batch to the fake view."""
    Committer(store).settle()


class Committer:
    """Batches in three steps: handed over, then committed in the view, then reported as committed to the store."""

    def __init__(self, store: Store) -> None:
        assert isinstance(store.view, FakeView)
        self.view = store.view
        self.store = store
        self.given: deque[WriteBatch] = deque()
        self.stored: deque[WriteBatch] = deque()

    def give(self) -> None:
        self.given.append(self.store.batch)
        self.store.batch = WriteBatch()

    def step(self, rng: random.Random) -> None:
        """Move one batch one step further."""
        choice = rng.randrange(3)
        if choice == 0:
            self.give()
        elif choice == 1 and self.given:
            self.stored.append(self.given.popleft())
            self.view.commit(self.stored[-1])
        elif choice == 2 and self.stored:
            self.store.committed(self.stored.popleft())

    def settle(self) -> None:
        self.give()
        while self.given:
            self.stored.append(self.given.popleft())
            self.view.commit(self.stored[-1])
        while self.stored:
            self.store.committed(self.stored.popleft())


def put(key: bytes, value: bytes = b"v", lease: int = 0) -> Op:
    return ("put", key, value, lease)


def delete(key: bytes, end: bytes = b"") -> Op:
    return ("delete", key, end, 0)


KEYS = [b"a", b"ab", b"b", b"c", b"c\0", b"d", b"zz"]


def random_ops(rng: random.Random) -> list[Op]:
    ops: list[Op] = []
    for _ in range(rng.choice((1, 1, 1, 2, 3))):
        if rng.random() < 0.65:
            ops.append(put(rng.choice(KEYS), b"%d" % rng.randrange(100), rng.choice((0, 0, 3, -4))))
        else:
            ops.append(delete(rng.choice(KEYS), rng.choice((b"", b"", b"c", b"\0"))))
    return ops
