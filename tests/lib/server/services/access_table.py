"""A request for each RPC, and the access that it requires."""

from __future__ import annotations

from typing import Any

from tests.kernel.member.auth_fakes import Guarded
from tests.kernel.member.plain import PlainCall
from trimaran.api import messages as pb
from trimaran.api.errors import ERRORS
from trimaran.api.services import RPCS

#: What a cell of the table says: served (whatever the response is), or the error.
SERVED, EMPTY, TOKEN, DENIED = "served", "UserEmpty", "InvalidAuthToken", "PermissionDenied"
OPEN = (SERVED,) * 8
ANYBODY = (SERVED, SERVED, TOKEN, *(SERVED,) * 5)
USER = (SERVED, EMPTY, TOKEN, *(SERVED,) * 5)
ROOT = (SERVED, EMPTY, TOKEN, *(DENIED,) * 4, SERVED)
READ = (SERVED, EMPTY, TOKEN, DENIED, SERVED, DENIED, SERVED, SERVED)
WRITE = (SERVED, EMPTY, TOKEN, DENIED, DENIED, SERVED, SERVED, SERVED)
READ_AND_WRITE = (SERVED, EMPTY, TOKEN, DENIED, DENIED, DENIED, SERVED, SERVED)
KV, LEASE, CLUSTER = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Cluster/"
MAINTENANCE, AUTH = "/etcdserverpb.Maintenance/", "/etcdserverpb.Auth/"
LOCK, ELECTION, HEALTH = "/v3lockpb.Lock/", "/v3electionpb.Election/", "/grpc.health.v1.Health/"
#: The lease that a key of `k` is attached to.
ID = 77
PUT = pb.PutRequest(key=b"k1", value=b"v")
SPAN = pb.RangeRequest(key=b"k", range_end=b"l")
PUT_OP = pb.RequestOp(request_put=PUT)
RANGE_OP = pb.RequestOp(request_range=SPAN)
NESTED = pb.TxnRequest(
    success=[
        pb.RequestOp(request_txn=pb.TxnRequest(failure=[pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT_OP]))]))
    ]
)
LEADER = pb.LeaderKey(name=b"k", key=b"k/1", rev=1, lease=ID)
TABLE: list[tuple[str, Any, tuple[str, ...]]] = [
    (KV + "Range", SPAN, READ),
    (KV + "Range", pb.RangeRequest(key=b"k1"), READ),
    (KV + "Range", pb.RangeRequest(key=b"k1", serializable=True), READ),
    (KV + "RangeStream", SPAN, READ),
    (KV + "Put", PUT, WRITE),
    (KV + "Put", pb.PutRequest(key=b"k1", prev_kv=True), READ_AND_WRITE),
    (KV + "Put", pb.PutRequest(key=b"k1", lease=ID), WRITE),
    (KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k5"), WRITE),
    (KV + "DeleteRange", pb.DeleteRangeRequest(key=b"k5", prev_kv=True), READ_AND_WRITE),
    (KV + "Txn", pb.TxnRequest(success=[PUT_OP]), WRITE),
    (KV + "Txn", pb.TxnRequest(success=[RANGE_OP]), READ),
    (KV + "Txn", pb.TxnRequest(compare=[pb.Compare(key=b"k1")], failure=[PUT_OP]), READ_AND_WRITE),
    (KV + "Txn", NESTED, WRITE),
    (KV + "Compact", pb.CompactionRequest(revision=1), ROOT),
    (LEASE + "LeaseGrant", pb.LeaseGrantRequest(TTL=10), USER),
    (LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=ID), WRITE),
    (LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), USER),
    (LEASE + "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=ID), WRITE),
    (LEASE + "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1), USER),
    (LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=ID, keys=True), READ),
    (LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=ID), USER),
    (LEASE + "LeaseLeases", pb.LeaseLeasesRequest(), READ),
    (CLUSTER + "MemberList", pb.MemberListRequest(), USER),
    (CLUSTER + "MemberList", pb.MemberListRequest(linearizable=True), USER),
    (CLUSTER + "MemberAdd", pb.MemberAddRequest(peerURLs=["http://10.0.0.1:2380"]), ROOT),
    (CLUSTER + "MemberRemove", pb.MemberRemoveRequest(ID=1), ROOT),
    (CLUSTER + "MemberUpdate", pb.MemberUpdateRequest(ID=1, peerURLs=["http://10.0.0.1:2380"]), ROOT),
    (CLUSTER + "MemberPromote", pb.MemberPromoteRequest(ID=1), ROOT),
    (MAINTENANCE + "Alarm", pb.AlarmRequest(), USER),
    (MAINTENANCE + "Alarm", pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=pb.AlarmType.NOSPACE), ROOT),
    (MAINTENANCE + "Status", pb.StatusRequest(), USER),
    (MAINTENANCE + "Defragment", pb.DefragmentRequest(), ROOT),
    (MAINTENANCE + "Hash", pb.HashRequest(), ROOT),
    (MAINTENANCE + "HashKV", pb.HashKVRequest(), ROOT),
    (MAINTENANCE + "Snapshot", pb.SnapshotRequest(), ROOT),
    (MAINTENANCE + "MoveLeader", pb.MoveLeaderRequest(targetID=1), ROOT),
    (MAINTENANCE + "Downgrade", pb.DowngradeRequest(version="3.5"), ROOT),
    (AUTH + "AuthStatus", pb.AuthStatusRequest(), ANYBODY),
    (AUTH + "Authenticate", pb.AuthenticateRequest(name="idle", password="idle"), OPEN),
    (AUTH + "AuthEnable", pb.AuthEnableRequest(), ROOT),
    (AUTH + "AuthDisable", pb.AuthDisableRequest(), ROOT),
    (AUTH + "UserAdd", pb.AuthUserAddRequest(name="new", password="p"), ROOT),
    (AUTH + "UserGet", pb.AuthUserGetRequest(name="root"), ROOT),
    (AUTH + "UserGet", pb.AuthUserGetRequest(name="reader"), (*ROOT[:4], SERVED, *ROOT[5:])),
    (AUTH + "UserList", pb.AuthUserListRequest(), ROOT),
    (AUTH + "UserDelete", pb.AuthUserDeleteRequest(name="nobody"), ROOT),
    (AUTH + "UserChangePassword", pb.AuthUserChangePasswordRequest(name="both", password="p"), ROOT),
    (AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user="idle", role="nothing"), ROOT),
    (AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="idle", role="nothing"), ROOT),
    (AUTH + "RoleAdd", pb.AuthRoleAddRequest(name="new"), ROOT),
    (AUTH + "RoleGet", pb.AuthRoleGetRequest(role="root"), ROOT),
    (AUTH + "RoleGet", pb.AuthRoleGetRequest(role="read"), (*ROOT[:4], SERVED, DENIED, SERVED, SERVED)),
    (AUTH + "RoleList", pb.AuthRoleListRequest(), ROOT),
    (AUTH + "RoleDelete", pb.AuthRoleDeleteRequest(role="nothing"), ROOT),
    (
        AUTH + "RoleGrantPermission",
        pb.AuthRoleGrantPermissionRequest(name="read", perm=pb.Permission(key=b"x")),
        ROOT,
    ),
    (AUTH + "RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="read", key=b"y"), ROOT),
    ("/etcdserverpb.Watch/Watch", pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k1")), READ),
    ("/trimaran.Expiring/Put", pb.ExpiringPutRequest(TTL=9, put=PUT), WRITE),
    ("/trimaran.Expiring/Put", pb.ExpiringPutRequest(TTL=9, put=PUT, if_missing=True), READ_AND_WRITE),
    (
        "/trimaran.Expiring/Put",
        pb.ExpiringPutRequest(TTL=9, put=pb.PutRequest(key=b"k1", prev_kv=True)),
        READ_AND_WRITE,
    ),
    ("/trimaran.Members/Ban", pb.BanRequest(name="m"), ROOT),
    ("/trimaran.Tokens/Revoke", pb.RevokeTokenRequest(), (TOKEN, TOKEN, TOKEN, *(SERVED,) * 5)),
    ("/trimaran.History/Times", pb.TimesRequest(second=1, revisions=[1]), USER),
    ("/trimaran.Diagnostics/Top", pb.TopRequest(milliseconds=1), ROOT),
    ("/trimaran.Diagnostics/Connections", pb.ConnectionsRequest(), ROOT),
    ("/trimaran.Diagnostics/Watches", pb.WatchesRequest(), ROOT),
    ("/trimaran.Diagnostics/Leases", pb.LeasesRequest(), ROOT),
    ("/trimaran.Diagnostics/Describe", pb.DescribeRequest(), ROOT),
    (LOCK + "Lock", pb.LockRequest(name=b"k", lease=ID), READ_AND_WRITE),
    (LOCK + "Unlock", pb.UnlockRequest(key=b"k/1"), WRITE),
    (ELECTION + "Campaign", pb.CampaignRequest(name=b"k", lease=ID), READ_AND_WRITE),
    (ELECTION + "Proclaim", pb.ProclaimRequest(leader=LEADER), READ_AND_WRITE),
    (ELECTION + "Leader", pb.LeaderRequest(name=b"k"), READ),
    (ELECTION + "Observe", pb.LeaderRequest(name=b"k"), READ),
    (ELECTION + "Resign", pb.ResignRequest(leader=LEADER), READ_AND_WRITE),
    (HEALTH + "Check", pb.HealthCheckRequest(), OPEN),
    (HEALTH + "List", pb.HealthListRequest(), OPEN),
    (HEALTH + "Watch", pb.HealthCheckRequest(), OPEN),
]

CALLERS = ("auth off", "no token", "bad token", "idle", "reader", "writer", "both", "root")


def found(call: PlainCall) -> str:
    """The error, if the call was refused for missing permission."""
    text = call.status[1] if call.status is not None else ""
    for message in call.messages if call.path.endswith("Watch/Watch") else ():
        text = message.cancel_reason.rpartition("desc = ")[2]
    error = ERRORS.get(text)
    name = error.__name__ if error is not None else ""
    return name if name in (EMPTY, TOKEN, DENIED) else SERVED


def asked(guarded: Guarded, caller: str, path: str, request: Any, prepare=None) -> str:
    """What `caller` gets. `prepare` is called once the store has its users, keys and lease."""
    plain = guarded.plain
    plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=ID, TTL=1000))
    plain.call(KV + "Put", pb.PutRequest(key=b"k", lease=ID))
    if caller != "auth off":
        guarded.enable()
    if prepare is not None:
        prepare()
    metadata = guarded.metadata(caller if caller not in CALLERS[:3] else "")
    if caller == "bad token":
        metadata = {"token": "reader@1000"}
    if RPCS[path].client_streaming:
        call, handler = plain.stream(path, metadata)
        if call.status is None:
            handler.on_message(request.SerializeToString())
    else:
        call = plain.start(path, request, metadata)
    plain.settle()
    return found(call)
