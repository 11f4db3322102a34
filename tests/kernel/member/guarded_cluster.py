"""A plain cluster with auth enabled, for tests of tokens and permissions across members."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.kernel.member.auth_fakes import AUTH, FakePort
from tests.kernel.member.plain import PlainCall, serve
from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import messages as pb
from trimaran.member.base.config import MemberConfig

PUT, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"
READWRITE = pb.Permission.READWRITE


class GuardedCluster:
    """Members whose fake auth ports accept the same tokens, as with signed tokens."""

    def __init__(self, config: MemberConfig | None = None, *, seed: int = 1) -> None:
        self.cluster = PlainCluster(config=config, seed=seed)
        self.ports = {}
        for peer in self.cluster.peers.values():
            self.ports[peer.id] = port = FakePort()
            port.given = {name: (name, 1) for name in ("root", "u")}
            serve(peer, auth=port)
        for name in ("root", "u"):
            self.ask("UserAdd", pb.AuthUserAddRequest(name=name, password=name))
        self.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
        self.ask("RoleAdd", pb.AuthRoleAddRequest(name="r"))
        self.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user="u", role="r"))
        self.ask("RoleGrantPermission", self.grant)
        self.ask("AuthEnable", pb.AuthEnableRequest())
        for port in self.ports.values():  # turning auth on has made them invalid
            port.given = {name: (name, 1) for name in ("root", "u")}

    grant = pb.AuthRoleGrantPermissionRequest(
        name="r", perm=pb.Permission(permType=READWRITE, key=b"k", range_end=b"l")
    )
    revoke = pb.AuthRoleRevokePermissionRequest(role="r", key=b"k", range_end=b"l")

    def ask(self, name: str, request: Any, at: PlainPeer | None = None) -> Any:
        call = self.start(at or self.cluster.leader, AUTH + name, request, "root")
        self.cluster.finish([call])
        return call.answer

    def start(self, peer: PlainPeer, path: str, request: Any, user: str) -> PlainCall:
        return peer.start(path, request, self.metadata(user))

    def metadata(self, user: str) -> Mapping[str, str]:
        return {"token": user}

    def watch(self, peer: PlainPeer, user: str) -> PlainCall:
        call, handler = peer.stream(WATCH, self.metadata(user))
        create = pb.WatchCreateRequest(key=b"k", range_end=b"l")
        handler.on_message(pb.WatchRequest(create_request=create).SerializeToString())
        self.cluster.settle()
        return call


def local_tokens() -> GuardedCluster:
    guarded = GuardedCluster()
    for port in guarded.ports.values():
        port.tokens_local = True
    return guarded


LOCAL_REQUESTS = {
    "/etcdserverpb.KV/Range": pb.RangeRequest(key=b"k", serializable=True),
    "/etcdserverpb.Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=7),
    WATCH: pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")),
}
