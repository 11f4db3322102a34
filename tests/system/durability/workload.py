"""Writers whose acknowledged writes can all be recognised later, and the check that looks for them.

Each transaction of a writer writes its number under two keys, deletes or creates a third, and creates one key that is
never changed again (`log/<writer>/<number>`). So the keys under log/ show which transactions were applied, and at which
revision. They show all revisions, because nothing else writes. If a writer got no response, its transaction may be
there or not, but never in part.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

import grpc

from trimaran.api import messages as pb

DEADLINE_S = 10.0
LEASE_EVERY = 10
LEASE_TTL_S = 3600
ELECTION_S = 1


class Client:
    """Sends and receives messages as bytes over one channel; errors are those of grpc."""

    def __init__(self, address: str) -> None:
        self._channel = grpc.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)])

    def call(self, path: str, request: Any, response: Any) -> Any:
        made = self._channel.unary_unary(f"/etcdserverpb.{path}")
        return response.FromString(made(request.SerializeToString(), timeout=DEADLINE_S))

    def range(self, key: bytes, end: bytes = b"", revision: int = 0) -> Any:
        request = pb.RangeRequest(key=key, range_end=end, revision=revision)
        return self.call("KV/Range", request, pb.RangeResponse)

    def close(self) -> None:
        self._channel.close()


@dataclass
class Ledger:
    """What one writer knows. `attempted` is its last transaction; `leases` are those whose grant was acknowledged."""

    writer: int
    attempted: int = 0
    acknowledged: dict[int, int] = field(default_factory=dict)
    leases: dict[int, bytes] = field(default_factory=dict)

    def log_key(self, number: int) -> bytes:
        return b"log/%d/%08d" % (self.writer, number)

    def write(self, client: Client) -> None:
        """Run one transaction; before some, grant a lease. Raises grpc's error if the outcome is not known."""
        number = self.attempted + 1
        lease = 0
        if number % LEASE_EVERY == 0:
            grant = client.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=LEASE_TTL_S), pb.LeaseGrantResponse)
            lease = grant.ID
            self.leases[lease] = self.log_key(number)
        self.attempted = number
        response = client.call("KV/Txn", pb.TxnRequest(success=self._operations(number, lease)), pb.TxnResponse)
        self.acknowledged[number] = response.header.revision

    def _operations(self, number: int, lease: int) -> list[Any]:
        text = b"%d" % number
        third = b"c/%d" % self.writer
        puts = [
            pb.PutRequest(key=b"a/%d" % self.writer, value=text),
            pb.PutRequest(key=b"b/%d" % self.writer, value=text * 40),
            pb.PutRequest(key=self.log_key(number), value=text, lease=lease),
        ]
        operations = [pb.RequestOp(request_put=put) for put in puts]
        if number % 2:
            operations.append(pb.RequestOp(request_put=pb.PutRequest(key=third, value=text)))
        else:
            operations.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=third)))
        return operations


class Load:
    """One thread for each writer, until the server is gone or `stop` is called. A context manager."""

    def __init__(self, address: str, ledgers: list[Ledger], writes_max: int = 1 << 30) -> None:
        self._ledgers = ledgers
        self._clients = [Client(address) for _ in ledgers]
        self._stopping = threading.Event()
        self._writes_max = writes_max
        self.started = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=pair) for pair in zip(ledgers, self._clients, strict=True)
        ]

    def _run(self, ledger: Ledger, client: Client) -> None:
        writes = 0
        while not self._stopping.is_set() and writes < self._writes_max:
            try:
                ledger.write(client)
            except grpc.RpcError:
                return  # outcome unknown: the check accepts both
            writes += 1
            self.started.set()

    def __enter__(self) -> Load:
        for thread in self._threads:
            thread.start()
        return self

    def join(self) -> None:
        for thread in self._threads:
            thread.join()

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self.join()
        for client in self._clients:
            client.close()


def judge(client: Client, ledgers: list[Ledger], chance: Random) -> int:
    """Check everything that the ledgers know. Returns the store's revision."""
    found = client.range(b"log/", b"log0")
    revisions = sorted(kv.mod_revision for kv in found.kvs)
    assert revisions == list(range(2, found.header.revision + 1)), "a revision is missing, or none of the writers'"
    at = {kv.key: kv.mod_revision for kv in found.kvs}
    for ledger in ledgers:
        happened = _check_writer(client, ledger, at)
        if happened:
            _check_whole(client, ledger, max(happened), 0)
        # At some older revisions too: a transaction must be complete there as well.
        for number in chance.sample(sorted(happened), min(3, len(happened))):
            _check_older(client, ledger, number, at[ledger.log_key(number)])
        _check_leases(client, ledger, at, chance)
    return int(found.header.revision)


def _check_writer(client: Client, ledger: Ledger, at: dict[bytes, int]) -> set[int]:
    happened = {number for number in range(1, ledger.attempted + 1) if ledger.log_key(number) in at}
    for number, revision in ledger.acknowledged.items():
        assert at.get(ledger.log_key(number)) == revision, f"{ledger.log_key(number)!r} was acknowledged at {revision}"
    prefix = b"log/%d/" % ledger.writer
    assert sum(key.startswith(prefix) for key in at) == len(happened), f"writer {ledger.writer} did not write all of it"
    return happened


def _check_whole(client: Client, ledger: Ledger, number: int, revision: int) -> None:
    text = b"%d" % number
    mod_revisions: set[int] = set()
    for name, expected in ((b"a", text), (b"b", text * 40), (b"c", text if number % 2 else None)):
        kvs = client.range(b"%s/%d" % (name, ledger.writer), revision=revision).kvs
        assert [kv.value for kv in kvs] == ([] if expected is None else [expected]), (name, ledger.writer, revision)
        mod_revisions.update(kv.mod_revision for kv in kvs)
    assert len(mod_revisions) == 1, f"half of transaction {number} of writer {ledger.writer}: {mod_revisions}"


def _check_older(client: Client, ledger: Ledger, number: int, revision: int) -> None:
    try:
        _check_whole(client, ledger, number, revision)
    except grpc.RpcError as error:
        assert "has been compacted" in str(error.details())


def _check_leases(client: Client, ledger: Ledger, at: dict[bytes, int], chance: Random) -> None:
    for lease in chance.sample(sorted(ledger.leases), min(10, len(ledger.leases))):
        key = ledger.leases[lease]
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
        left = client.call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
        assert left.grantedTTL == LEASE_TTL_S, f"lease {lease:x} is gone"
        # A new leader adds an election timeout to every lease, for the time in which no renewal was possible.
        assert 0 < left.TTL <= LEASE_TTL_S + ELECTION_S
        assert list(left.keys) == ([key] if key in at else [])


def hash_kv(client: Client, revision: int) -> tuple[int, int, int]:
    """(revision, compaction revision, hash): if the first two are equal, the hash must always be equal."""
    response = client.call("Maintenance/HashKV", pb.HashKVRequest(revision=revision), pb.HashKVResponse)
    return revision, response.compact_revision, response.hash


def unless_gone(ask: Callable[[], Any]) -> Any:
    """The result of the call, or None if the server could not respond."""
    try:
        return ask()
    except grpc.RpcError:
        return None
