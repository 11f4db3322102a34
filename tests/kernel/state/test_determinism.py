"""Apply is deterministic: the same log leads to the same state, with any store, at any member and at any time."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.hooks.storage import StateStore, StorageOptions
from trimaran.mvcc.hash import hash_kv
from trimaran.raft import ConfState
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.deadline import Deadline, encode_deadline
from trimaran.state.dump import dump
from trimaran.state.entry import Kind, encode_entry, encode_expiry, encode_leader_only, first_sequence
from trimaran.state.expiring_entry import expiring_head
from trimaran.state.lease_condition import LeaseCondition
from trimaran.state.leases import digest
from trimaran.state.machine import Machine
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo
from trimaran.state.token_base import encode_renewal
from trimaran.state.version import VERSIONS
from trimaran_memory.state import MemoryState
from trimaran_sqlite import trimaran_storage

ENTRIES = 1_500
#: The parts of an outcome: revision, body, type of error, request id.
Result = tuple[int, bytes, type, int]
KEYS = [b"k%02d" % n for n in range(30)]
#: (user, auth revision) of the entries: the member itself, no user, users with a current and with an old revision.
CALLERS = [(b"", 2**64 - 1), (b"", 0), (b"root", 10_000), (b"u1", 10_000), (b"u2", 10_000), (b"u2", 3)]


def sqlite(folder: Path) -> StateStore:
    plugin = trimaran_storage()
    assert plugin.open_state is not None
    made = plugin.options_type() if plugin.options_type is not None else None
    return plugin.open_state(StorageOptions(folder, made))


def a_log(seed: int) -> list[tuple[bytes | None, bytes]]:
    """A log of all kinds of entries, many refused: (payload, b""), or (None, context) for a membership change."""
    chance = random.Random(seed)
    entries: list[tuple[bytes | None, bytes]] = [(b"", b"")]
    for request_id in range(1, ENTRIES):
        kind, body = some_request(chance, request_id)
        user, auth_revision = chance.choice(CALLERS)
        header = {"user": user, "auth_revision": auth_revision, "second": chance.choice([0, 1000, 1000 + request_id])}
        payload = b"" if kind is None else encode_entry(kind, request_id, body, **header)
        entries.append((None, body) if kind is None else (payload, b""))
    return entries


def some_request(chance: random.Random, request_id: int) -> tuple[Kind | None, bytes]:
    key, lease = chance.choice(KEYS), chance.choice([0, 0, 0, *range(1, 8)])
    put = pb.PutRequest(key=key, value=b"%d" % request_id, lease=lease, prev_kv=chance.random() < 0.2)
    delete = pb.DeleteRangeRequest(key=key, range_end=chance.choice([b"", b"", b"k1"]), prev_kv=True)
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=key, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=1)],
        success=[
            pb.RequestOp(request_delete_range=delete),
            pb.RequestOp(request_range=pb.RangeRequest(key=b"k", range_end=b"l")),
        ],
        failure=[pb.RequestOp(request_put=put)],
    )
    member = MemberInfo(chance.randrange(1, 9), "", (f"http://m{chance.randrange(9)}:1",))
    change = MemberChange(chance.choice(list(ChangeKind)), request_id, member)
    choices: list[tuple[int, Kind | None, bytes]] = [
        (30, Kind.PUT, put.SerializeToString()),
        (10, Kind.DELETE_RANGE, delete.SerializeToString()),
        (20, Kind.TXN, txn.SerializeToString()),
        (8, Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=chance.randrange(1, 8), TTL=60).SerializeToString()),
        (3, Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=chance.randrange(1, 8)).SerializeToString()),
        (2, Kind.LEASE_EXPIRE, encode_expiry(1, [chance.randrange(1, 8), chance.randrange(1, 8)])),
        (2, Kind.COMPACT, pb.CompactionRequest(revision=chance.randrange(1, request_id + 1)).SerializeToString()),
        (1, Kind.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=7).SerializeToString()),
        (2, Kind.PUBLISH, pb.Member(ID=chance.randrange(1, 9), name=f"m{request_id}").SerializeToString()),
        (2, None, change.encode()),
        *((2, kind, body) for kind, body in some_auth(chance)),
        *((1, kind, body) for kind, body in some_upkeep(chance, request_id, put)),
    ]
    assert {kind for _, kind, _ in choices} == {None, *Kind} - {Kind.TIMED}, "TIMED is only in the header"
    weights = [weight for weight, _, _ in choices]
    _, kind, body = chance.choices(choices, weights)[0]
    return kind, body


def some_upkeep(chance: random.Random, index: int, put: pb.PutRequest) -> list[tuple[Kind, bytes]]:
    """The entries that members propose themselves, and those of later cluster versions."""
    lease, member = chance.randrange(1, 8), chance.randrange(2, 9)
    deadline, no_keys = Deadline(60_000 + index, 60_000 + index), digest([])
    checkpoint = pb.LeaseCheckpoint(ID=lease, remaining_TTL=chance.randrange(60), deadline=encode_deadline(deadline))
    checkpoints = pb.LeaseCheckpointRequest(checkpoints=[checkpoint]).SerializeToString()
    inner = chance.choice([(Kind.LEASE_CHECKPOINT, checkpoints), (Kind.LEASE_EXPIRE, encode_expiry(1, [lease]))])
    expiring = pb.ExpiringPutRequest(TTL=60, put=pb.PutRequest(key=put.key), if_missing=put.prev_kv)
    steps = [Step(VERSIONS[-1], VERSIONS[0]), Step(VERSIONS[0], VERSIONS[-1])]
    return [
        (Kind.LEASE_CHECKPOINT, checkpoints),
        (Kind.LEADER_ONLY, encode_leader_only(1, first_sequence(max(1, index - chance.randrange(90))), *inner)),
        (Kind.LEASE_REVOKE_IF, no_keys + pb.LeaseRevokeRequest(ID=lease).SerializeToString()),
        (Kind.IF_LEASE_KEYS, LeaseCondition([lease], [b"k1"], no_keys).encode(Kind.PUT) + put.SerializeToString()),
        (Kind.EXPIRING_PUT, expiring_head(100 + index, lease, deadline) + expiring.SerializeToString()),
        (Kind.CLUSTER_VERSION, chance.choice(steps).encode()),
        (Kind.DOWNGRADE, encode_version(chance.choice([None, VERSIONS[0]]))),
        (Kind.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=member, peerURLs=[f"http://m{lease}:1"]).SerializeToString()),
        (Kind.ARRIVE, pb.Member(ID=member, name="arrived").SerializeToString()),
        (Kind.DEPART, pb.MemberRemoveRequest(ID=member).SerializeToString()),
        (Kind.INCARNATION, pb.Member(ID=member, incarnation=index).SerializeToString()),
        (Kind.BAN, pb.BanRequest(name="arrived", lift=put.prev_kv).SerializeToString()),
        (Kind.COMPARE, b""),
        (Kind.TOKEN_BASE, encode_renewal(index, is_forced=put.prev_kv)),
    ]


def some_auth(chance: random.Random) -> list[tuple[Kind, bytes]]:
    """One of each auth change; root gets its user and role more often than it loses them."""
    user, role = chance.choice(["root", "u1", "u2"]), chance.choice(["root", "r1", "r2"])
    key, end = chance.choice(KEYS), chance.choice([b"", b"\0", b"k2", b"l"])
    permission = pb.Permission(permType=chance.choice([0, 1, 2]), key=key, range_end=end)
    requests: list[tuple[Kind, Any]] = [
        (Kind.AUTH_ENABLE, pb.AuthEnableRequest()),
        (Kind.AUTH_DISABLE, pb.AuthDisableRequest()),
        (Kind.USER_ADD, pb.AuthUserAddRequest(name=user, hashedPassword="aGFzaA==")),
        (Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name=user, hashedPassword="b3RoZXI=")),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=user, role=role)),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root")),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=user, role=role)),
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name=user)),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=role)),
        (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=role)),
        (Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)),
        (Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role=role, key=key, range_end=end)),
    ]
    return [(kind, request.SerializeToString()) for kind, request in requests]


def run(
    log: list[tuple[bytes | None, bytes]], store: StateStore, pace: Callable[[], int]
) -> tuple[list[Result], int, bytes]:
    """Returns the outcomes, the hash of the history, and all stored data. `pace` gives the number of entries until the
    next commit, and how much compaction is done before it: each member may choose both for itself.
    """
    machine = loaded(store)
    machine.bootstrap([MemberInfo(1, "m1", ("http://m1:0",))], 7)
    machine.version.begin_at_own(machine.store.batch)
    outcomes: list[Result] = []
    left = pace()
    for index, (payload, context) in enumerate(log, 1):
        if payload is None:
            refused = machine.check_config(context)
            outcome = machine.apply_config(
                index, 1, context, ConfState(voters=(1,)) if refused is None else machine.conf_state
            )
        else:
            outcome = machine.apply(index, 1, payload)
        outcomes.append((outcome.revision, outcome.body, type(outcome.error), outcome.request_id))
        machine.take_changes()
        left -= 1
        if left <= 0:
            left = pace()
            machine.compaction_step(left)
            commit(machine, store)
            if left % 7 == 0:
                machine = loaded(store)  # a restart
    while machine.compacting:
        machine.compaction_step(1_000)
    commit(machine, store)
    hashed = hash_kv(machine.store).hash
    snapshot = store.snapshot()
    content = b"".join(dump(snapshot))
    snapshot.close()
    return outcomes, hashed, content


def loaded(store: StateStore) -> Machine:
    machine = Machine(store)
    for _ in machine.load_slices():
        pass
    return machine


def commit(machine: Machine, store: StateStore) -> None:
    batch = machine.take_batch()
    store.commit(batch)
    machine.store.committed(batch)


@pytest.mark.parametrize("seed", range(4))
def test_one_log_leads_to_one_state_in_memory_and_in_sqlite(seed: int, tmp_path: Path) -> None:
    """Each run has its own times for commits, compaction and restarts; the results must be the same."""
    log = a_log(seed)
    runs = []
    for pace_seed, store in ((1, MemoryState()), (2, MemoryState()), (3, sqlite(tmp_path))):
        chance = random.Random(pace_seed)
        runs.append(run(log, store, lambda chance=chance: chance.randrange(1, 40)))  # type: ignore[misc]
        store.close()
    first, *rest = runs
    for other in rest:
        assert other[0] == first[0], "outcomes"
        assert other[1] == first[1], "the hash of the history"
        assert other[2] == first[2], "everything that is stored"
    refusals = {told[2] for told in first[0]}
    assert len(refusals) > 12, "many kinds of refusal were among them"
    assert {errors.PermissionDenied, errors.AuthOldRevision, errors.UserEmpty} <= refusals, "auth was on for a while"
