"""The table of RPCs. The request pipeline, the JSON routes, the client's retries and the API level are derived from it.

`RPCS` has the paths and message classes, from the descriptors. `SPECS` has a row for each; rpc_spec.py explains the columns.
Source: etcd api/etcdserverpb/rpc.proto (etcd_version_msg marks, http annotations); server/etcdserver/api/v3rpc/ (access as
of 3.6.9; util.go for learners); CHANGELOG-3.0 to 3.7.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from google.protobuf.descriptor_pb2 import MethodDescriptorProto
from google.protobuf.message import Message

from trimaran.api import checks, messages, needs
from trimaran.api.call import Access, OnLearners
from trimaran.api.descriptors import FILE_SET
from trimaran.api.expiring_put import parse_expiring_put
from trimaran.api.put import parse_put
from trimaran.api.range import RangeFields, parse_range
from trimaran.api.renewal import parse_renewal
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.transaction import TxnFields, parse_transaction


class Rpc(NamedTuple):
    """One RPC. `path` is HTTP/2's ("/etcdserverpb.KV/Range"), `service` the full name, `name` the method's."""

    path: str
    service: str
    name: str
    request: type[Message]
    response: type[Message]
    client_streaming: bool
    server_streaming: bool


def _rpc(service: str, method: MethodDescriptorProto) -> Rpc:
    return Rpc(
        path=f"/{service}/{method.name}",
        service=service,
        name=method.name,
        request=_message(method.input_type),
        response=_message(method.output_type),
        client_streaming=method.client_streaming,
        server_streaming=method.server_streaming,
    )


def _message(full_name: str) -> type[Message]:
    made: type[Message] = getattr(messages, full_name.rpartition(".")[2])
    return made


# From the file set, because the pool's descriptors lack client_streaming in protobuf 4.22.
_DESCRIBED = [
    _rpc(f"{file.package}.{service.name}", method)
    for file in FILE_SET.file
    for service in file.service
    for method in service.method
]
#: {path: RPC}, in the order of the .proto text.
RPCS: Mapping[str, Rpc] = MappingProxyType({rpc.path: rpc for rpc in _DESCRIBED})
#: Full names of the services. For a path with another name, the server returns "unknown service".
SERVICES = frozenset(rpc.service for rpc in RPCS.values())


def _row(name: str, access: Access, since: int | None, routes: str = "", **columns: Any) -> RpcSpec:
    rpc = _BY_NAME[name]
    columns.setdefault("parse", rpc.request.FromString)
    if rpc.service.startswith("etcdserverpb."):
        columns.setdefault("secrets", ("password", "hashedPassword"))
    columns |= {"client_streaming": rpc.client_streaming, "server_streaming": rpc.server_streaming}
    return RpcSpec(rpc.path, access=access, since=since, routes=tuple(routes.split()), **columns)


def _keyed(name: str, since: int | None, routes: str, **columns: Any) -> RpcSpec:
    """An RPC whose needs name its keys. Plugins get those instead of its fields."""
    return _row(name, Access.ANYBODY, since, routes, secrets=None, **columns)


def _learners_for_range(request: RangeFields) -> OnLearners:
    return _ALL if request.serializable else _READ_ONLY


def _learners_for_txn(request: TxnFields) -> OnLearners:
    described = needs.Needs("")
    described.add_operation(request)
    return OnLearners.NONE if described.is_write else _READ_ONLY


_BY_NAME = {f"{rpc.service.rpartition('.')[2]}/{rpc.name}": rpc for rpc in RPCS.values()}
_OPEN, _ANYBODY, _USER, _SERVICE, _ROOT = Access.OPEN, Access.ANYBODY, Access.USER, Access.SERVICE, Access.ROOT
_ALL, _READ_ONLY = OnLearners.ALL, OnLearners.READ_ONLY
# fmt: off
_ROWS = (
    _keyed("KV/Range", 0, "kv/range", parse=parse_range, validate=checks.check_range, needs=needs.read,
           on_learners=_learners_for_range, retryable=True),
    _keyed("KV/RangeStream", 7, "", parse=parse_range, validate=checks.check_range_stream, needs=needs.read,
           on_learners=_READ_ONLY, retryable=True),
    _keyed("KV/Put", 0, "kv/put", parse=parse_put, validate=checks.check_put, needs=needs.write),
    _keyed("KV/DeleteRange", 0, "kv/deleterange", validate=checks.check_delete_range, needs=needs.write),
    _keyed("KV/Txn", 0, "kv/txn", parse=parse_transaction, needs=needs.transaction, on_learners=_learners_for_txn,
           validate=lambda request, limits: checks.check_txn(request, limits.max_txn_ops)),
    _row("KV/Compact", _ROOT, 0, "kv/compaction"),

    _keyed("Watch/Watch", 0, "watch", validate=checks.check_watch, needs=needs.watch, on_learners=_READ_ONLY, retryable=True),

    _row("Lease/LeaseGrant", _USER, 0, "lease/grant", needs=needs.grant),
    _row("Lease/LeaseRevoke", _USER, 0, "lease/revoke kv/lease/revoke", needs=needs.revocation),
    _row("Lease/LeaseKeepAlive", _USER, 0, "lease/keepalive", parse=parse_renewal, needs=needs.renewal, retryable=True,
         is_vital=True),
    _row("Lease/LeaseTimeToLive", _USER, 1, "lease/timetolive kv/lease/timetolive", on_learners=_READ_ONLY, retryable=True),
    _row("Lease/LeaseLeases", _USER, 3, "lease/leases kv/lease/leases", on_learners=_READ_ONLY, retryable=True),

    # As in etcd, any caller gets the error about a malformed URL.
    _row("Cluster/MemberAdd", _ROOT, 0, "cluster/member/add",
         validate=lambda request, limits: checks.peer_urls(request.peerURLs, limits.peer_schemes)),
    _row("Cluster/MemberRemove", _ROOT, 0, "cluster/member/remove"),
    _row("Cluster/MemberUpdate", _ROOT, 0, "cluster/member/update"),
    _row("Cluster/MemberList", _USER, 0, "cluster/member/list", on_learners=_ALL, retryable=True),
    _row("Cluster/MemberPromote", _ROOT, 4, "cluster/member/promote"),

    _row("Maintenance/Alarm", _USER, 0, "maintenance/alarm", needs=needs.alarm, on_learners=_READ_ONLY),
    _row("Maintenance/Status", _USER, 0, "maintenance/status", on_learners=_ALL, retryable=True),
    _row("Maintenance/Defragment", _ROOT, 0, "maintenance/defragment", on_learners=_ALL),
    _row("Maintenance/Hash", _ROOT, 0, "maintenance/hash", on_learners=_READ_ONLY, retryable=True),
    _row("Maintenance/HashKV", _ROOT, 3, "maintenance/hashkv", on_learners=_ALL, retryable=True),
    _row("Maintenance/Snapshot", _ROOT, 0, "maintenance/snapshot", on_learners=_ALL, retryable=True),
    _row("Maintenance/MoveLeader", _ROOT, 3, "maintenance/transfer-leadership"),
    _row("Maintenance/Downgrade", _ROOT, 5, "maintenance/downgrade"),

    _row("Auth/AuthEnable", _ROOT, 0, "auth/enable"),
    _row("Auth/AuthDisable", _ROOT, 0, "auth/disable"),
    _row("Auth/AuthStatus", _ANYBODY, 5, "auth/status", needs=needs.nothing, retryable=True),
    # An unknown name may be a password, typed into the wrong field. The service reports a known one.
    _row("Auth/Authenticate", _OPEN, 0, "auth/authenticate", needs=needs.login, retryable=True, secrets=("name", "password")),
    _row("Auth/UserAdd", _ROOT, 0, "auth/user/add"),
    _row("Auth/UserGet", _ROOT, 0, "auth/user/get", needs=needs.user_get, retryable=True),
    _row("Auth/UserList", _ROOT, 0, "auth/user/list", retryable=True),
    _row("Auth/UserDelete", _ROOT, 0, "auth/user/delete"),
    _row("Auth/UserChangePassword", _ROOT, 0, "auth/user/changepw"),
    _row("Auth/UserGrantRole", _ROOT, 0, "auth/user/grant"),
    _row("Auth/UserRevokeRole", _ROOT, 0, "auth/user/revoke"),
    _row("Auth/RoleAdd", _ROOT, 0, "auth/role/add"),
    _row("Auth/RoleGet", _ROOT, 0, "auth/role/get", needs=needs.role_get, retryable=True),
    _row("Auth/RoleList", _ROOT, 0, "auth/role/list", retryable=True),
    _row("Auth/RoleDelete", _ROOT, 0, "auth/role/delete"),
    _row("Auth/RoleGrantPermission", _ROOT, 0, "auth/role/grant"),
    _row("Auth/RoleRevokePermission", _ROOT, 0, "auth/role/revoke"),

    _keyed("Expiring/Put", None, "", parse=parse_expiring_put, validate=checks.check_expiring_put, needs=needs.expiring_put),
    _row("Members/Ban", _ROOT, None),
    # Its service checks the token. No rule or plugin may keep a user from logging out.
    _row("Tokens/Revoke", _OPEN, None, "tokens/revoke", needs=needs.login, on_learners=_ALL, is_vital=True),
    _row("History/Times", _USER, None, "history/times", on_learners=_READ_ONLY, retryable=True),

    # Services plugins serve these. A member takes their access and their learners from the plugin's declaration.
    _row("Lock/Lock", _SERVICE, 2, "lock/lock"),
    _row("Lock/Unlock", _SERVICE, 2, "lock/unlock"),
    _row("Election/Campaign", _SERVICE, 2, "election/campaign"),
    _row("Election/Proclaim", _SERVICE, 2, "election/proclaim"),
    _row("Election/Leader", _SERVICE, 2, "election/leader"),
    _row("Election/Observe", _SERVICE, 2, "election/observe"),
    _row("Election/Resign", _SERVICE, 2, "election/resign"),
    _row("Diagnostics/Top", _ROOT, None, "diagnostics/top", on_learners=_ALL, retryable=True),
    _row("Diagnostics/Connections", _ROOT, None, "diagnostics/connections", on_learners=_ALL, retryable=True),
    _row("Diagnostics/Watches", _ROOT, None, "diagnostics/watches", on_learners=_ALL, retryable=True),
    _row("Diagnostics/Leases", _ROOT, None, "diagnostics/leases", on_learners=_ALL, retryable=True),
    _row("Diagnostics/Describe", _ROOT, None, "diagnostics/describe", on_learners=_ALL, retryable=True),
    _row("Health/Check", _OPEN, None, on_learners=_ALL),
    _row("Health/List", _OPEN, None, on_learners=_ALL),
    _row("Health/Watch", _OPEN, None, on_learners=_ALL),
)
# fmt: on
#: {path: row} for every RPC in RPCS.
SPECS: Mapping[str, RpcSpec] = MappingProxyType({spec.path: spec for spec in _ROWS})
#: {N: paths of the RPCs that etcd 3.N added}. 3.6 added only fields. Services that are not etcd's have no level.
LEVELS: Mapping[int, Collection[str]] = MappingProxyType(
    {
        minor: [spec.path for spec in _ROWS if spec.since == minor]
        for minor in range(max(spec.since or 0 for spec in _ROWS) + 1)
    }
)


def highest_level(implemented: Collection[str]) -> str | None:
    """The highest "3.N.0" such that every RPC of that level and all lower ones is implemented; None if 3.0 is
    incomplete.

    `implemented` has paths; those of no level are ignored.
    """
    level = None
    for minor in sorted(LEVELS):
        if any(path not in implemented for path in LEVELS[minor]):
            break
        level = f"3.{minor}.0"
    return level
