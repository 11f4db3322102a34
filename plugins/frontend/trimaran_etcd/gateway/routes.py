"""Routes: the URL paths of etcd's gateway, and the RPC behind each.

Source: the http annotations in etcd api/etcdserverpb/rpc.proto, server/etcdserver/api/v3lock and v3election;
/v3beta/ is served as /v3/ (server/embed/serve.go). RangeStream has no route there either.
"""

from __future__ import annotations

from collections.abc import Mapping
from posixpath import normpath
from typing import Final, NamedTuple

from trimaran.api.call import Method
from trimaran.api.services import RPCS
from trimaran_etcd.gateway.mapping import FORMS, Form
from trimaran_etcd.metrics.calls import CallMetrics, MethodMetrics

PREFIX: Final = "/v3/"
BETA_PREFIX: Final = "/v3beta/"
METRICS: Final = "/metrics"
VERSION: Final = "/version"
HEALTH: Final = "/health"
VARIABLES: Final = "/debug/vars"
_LIVEZ: Final = ("serializable_read",)
_READYZ: Final = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
#: {path: names of its checks} of the health pages; each check also has its own subpath.
CHECKS: Final[Mapping[str, tuple[str, ...]]] = {
    "/livez": _LIVEZ,
    "/readyz": _READYZ,
    **{f"/livez/{name}": (name,) for name in _LIVEZ},
    **{f"/readyz/{name}": (name,) for name in _READYZ},
}

_TABLE: Final = """
etcdserverpb.KV           kv           Range range, Put put, DeleteRange deleterange, Txn txn, Compact compaction
etcdserverpb.Watch        .            Watch watch
etcdserverpb.Lease        lease        LeaseGrant grant, LeaseRevoke revoke, LeaseKeepAlive keepalive
etcdserverpb.Lease        lease        LeaseTimeToLive timetolive, LeaseLeases leases
etcdserverpb.Lease        kv/lease     LeaseRevoke revoke, LeaseTimeToLive timetolive, LeaseLeases leases
etcdserverpb.Cluster      cluster/member  MemberAdd add, MemberRemove remove, MemberUpdate update, MemberList list
etcdserverpb.Cluster      cluster/member  MemberPromote promote
etcdserverpb.Maintenance  maintenance  Alarm alarm, Status status, Defragment defragment, Hash hash, HashKV hashkv
etcdserverpb.Maintenance  maintenance  Snapshot snapshot, MoveLeader transfer-leadership, Downgrade downgrade
etcdserverpb.Auth         auth         AuthEnable enable, AuthDisable disable, AuthStatus status
etcdserverpb.Auth         auth         Authenticate authenticate
etcdserverpb.Auth         auth/user    UserAdd add, UserGet get, UserList list, UserDelete delete
etcdserverpb.Auth         auth/user    UserChangePassword changepw, UserGrantRole grant, UserRevokeRole revoke
etcdserverpb.Auth         auth/role    RoleAdd add, RoleGet get, RoleList list, RoleDelete delete
etcdserverpb.Auth         auth/role    RoleGrantPermission grant, RoleRevokePermission revoke
v3lockpb.Lock             lock         Lock lock, Unlock unlock
v3electionpb.Election     election     Campaign campaign, Proclaim proclaim, Leader leader, Observe observe
v3electionpb.Election     election     Resign resign
"""


class Route(NamedTuple):
    """`method` is the member's; `request` and `response` convert its messages."""

    method: Method
    request: Form
    response: Form
    #: None if calls are not counted.
    counts: MethodMetrics | None = None


def paths() -> Mapping[str, str]:
    """{URL path: path of the RPC}."""
    found = {}
    for line in _TABLE.strip().splitlines():
        service, directory, names = line.split(maxsplit=2)
        base = PREFIX if directory == "." else f"{PREFIX}{directory}/"
        for pair in names.split(", "):
            rpc, name = pair.split()
            found[base + name] = f"/{service}/{rpc}"
    return found


def make_routes(methods: Mapping[str, Method], metrics: CallMetrics | None = None) -> Mapping[str, Route]:
    """{URL path: route} for the RPCs in `methods`."""
    return {
        url: Route(
            methods[path],
            _form(RPCS[path].request),
            _form(RPCS[path].response),
            None if metrics is None else metrics.of(methods[path], {}),
        )
        for url, path in paths().items()
        if path in methods
    }


def _form(message: type) -> Form:
    return FORMS[message.DESCRIPTOR.full_name]  # type: ignore[attr-defined]


def canonical(path: str) -> str:
    """The path without the prefix that etcd 3.3 used."""
    return PREFIX + path[len(BETA_PREFIX) :] if path.startswith(BETA_PREFIX) else path


def moved(path: str) -> str:
    """Where Go's server redirects a canonical `path`, because it removes //, . and .. from paths; "" if it does not.

    For example, a client whose endpoint ends in a slash asks for //health.
    """
    if path == PREFIX[:-1]:
        return PREFIX
    if "//" not in path and "/." not in path:
        return ""
    clean = "/" + normpath(path).lstrip("/")
    if clean == PREFIX[:-1] or (path.endswith("/") and clean != "/"):
        clean += "/"
    return "" if clean == path else clean


def is_page(path: str) -> bool:
    """Whether an undecoded path belongs to the site. Other requests over HTTP/2 are treated as invalid gRPC."""
    plain = canonical(path.partition("?")[0])
    return (
        plain.startswith(PREFIX)
        or plain in (VERSION, HEALTH, METRICS, VARIABLES)
        or plain in CHECKS
        or bool(moved(plain))
    )


def is_own(headers: Mapping[str, str], host: str) -> bool:
    """Whether a browser makes this call from a page of this member. Scripts cannot forge these headers."""
    if headers.get("sec-fetch-site") == "same-origin":
        return True
    # Browsers send that header only to servers with https, and to their own machine.
    return bool(host) and headers.get("origin", "").partition("://")[2].lower() == host.lower()
