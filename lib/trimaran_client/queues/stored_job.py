"""A claimed job as the store has it, and the writes that finish or move it. Pure. job_keys.py has the layout."""

from __future__ import annotations

from typing import NamedTuple

from trimaran_client.data.requests import Compare, Delete, Key, Op, Put, Txn
from trimaran_client.data.values import KeyValue
from trimaran_client.queues.job_keys import Failure, QueueKeys


class Notes(NamedTuple):
    """What earlier deliveries have recorded of a job."""

    exist: bool = False
    abandonments: int = 0


class StoredJob(NamedTuple):
    """`kv` is the job itself, and `counter` its key under `attempts/`, both as its claim has left them."""

    keys: QueueKeys
    id: bytes
    kv: KeyValue
    counter: KeyValue
    notes: Notes

    @property
    def attempt(self) -> int:
        return attempts_of(self.counter)

    @property
    def is_in_place(self) -> Compare:
        return Key(self.kv.key).mod_revision == self.kv.mod_revision

    @property
    def is_latest_delivery(self) -> Compare:
        return Key(self.counter.key).mod_revision == self.counter.mod_revision

    def removal(self) -> list[Op]:
        return [Delete(self.kv.key), Delete(self.counter.key), *self._deleting_notes()]

    def moves(self, place: bytes, failure: Failure | None, *, uncounts: bool = False) -> tuple[Txn, Txn]:
        """The transaction that moves it, and the same without new notes. Neither has an effect once the job is gone.

        A quota, a permission or the limit on a request's size may allow only the second.
        """
        lease = self.kv.lease
        ops: list[Op] = [Put(place, self.kv.value, lease)]
        if place != self.kv.key:
            ops.append(Delete(self.kv.key))
        if uncounts:
            ops.append(uncounting(self.counter))
        notes: list[Op] = []
        if place.startswith(self.keys.dead):
            ops += [Delete(self.counter.key), *self._deleting_notes()]
            failures = self.keys.errors
        else:
            notes.append(self.keys.noting_place(self.id, place, lease))
            failures = self.keys.failing
        if failure is not None:
            notes.append(Put(failures + self.id, failure.encode(), lease))
        return Txn((self.is_in_place,), (*ops, *notes)), Txn((self.is_in_place,), tuple(ops))

    def _deleting_notes(self) -> list[Op]:
        return self.keys.deleting_notes(self.id) if self.notes.exist else []


def uncounting(counter: KeyValue) -> Op:
    """Undoes the claim that has written the counter last."""
    earlier = attempts_of(counter) - 1
    if not earlier:
        return Delete(counter.key)
    return Put(counter.key, b"%d" % (counter.version + 1 - earlier))  # this put raises the version too


def touching(place: bytes) -> Txn:
    """Ends a delivery in order without moving the job, so that the next consumer does not take it for abandoned."""
    return Txn((Key(place).exists,), (Put(place, keep_value=True, keep_lease=True),))


def attempts_of(counter: KeyValue) -> int:
    """A version cannot decrease, so the value says how many of the writes do not count."""
    uncounted = int(counter.value) if counter.value.isdigit() else 0
    return counter.version - uncounted
