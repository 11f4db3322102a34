"""Writes with a TTL: the key always has a lease, an increment keeps it, and a put of a missing key overwrites nothing."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from trimaran.api.ttl_lease import is_ttl_lease
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.truth import Truth, value_of
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

EXPIRING_WRITES: Final = "expiring writes"
_PREFIX: Final = b"r/expiring/"
_REPLACED, _CREATED, _COUNTED = _PREFIX + b"replaced", _PREFIX + b"created", _PREFIX + b"counted"


class _Writes:
    """`reported` tells for the value of each put that has returned whether it was written."""

    def __init__(self, world: World) -> None:
        self.reported: dict[bytes, bool] = {}
        world.programs.final_checks += [self._check_results, _check_records]

    def _check_results(self, truth: Truth) -> None:
        written = [value_of(record) for record in truth.changes(_PREFIX)]
        for value, is_written in self.reported.items():
            if (count := written.count(value)) != is_written:
                raise Violation(EXPIRING_WRITES, f"{value!r} was written {count} times; its put reported {is_written}")


def _check_records(truth: Truth) -> None:
    leases: dict[int, int] = {}  # of the counter, by the revision that created it
    for record in truth.changes(_PREFIX):
        if record.tombstone:
            continue
        what = f"{record.key!r} at revision {record.main}"
        if not is_ttl_lease(record.lease):
            raise Violation(EXPIRING_WRITES, f"{what} has no TTL")
        if record.key == _CREATED and record.version > 1:
            raise Violation(EXPIRING_WRITES, f"{what} was overwritten by put_if_missing")
        if record.key == _COUNTED and leases.setdefault(record.create_revision, record.lease) != record.lease:
            raise Violation(EXPIRING_WRITES, f"{what} got a new TTL from an increment")


async def write_with_ttl(program: Program) -> None:
    """Make one such call."""
    client, writes = program.client, program.world.programs.shared(_Writes)
    key, value = program.random.choice((_REPLACED, _CREATED, _COUNTED)), program.value()
    ttl_s = program.random.choice((1, 2, 4))
    if key == _COUNTED:
        await program.attempt("increment with a TTL", partial(client.increment, key, ttl_s=ttl_s))
    elif key == _CREATED:
        if outcome := await program.attempt("put_if_missing", partial(client.put_if_missing, key, value, ttl_s=ttl_s)):
            writes.reported[value] = outcome.value
    elif await program.attempt("put with a TTL", partial(client.put, key, value, ttl_s=ttl_s)):
        writes.reported[value] = True
