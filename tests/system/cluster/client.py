"""A client of one member over one channel, for tests that ask several members at once, some of which may be down.

Owns deadlines, and reconnecting quickly.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import grpc

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, from_status
from trimaran_client.remote.failures import NotSent
from trimaran_testing.sim import rpc
from trimaran_testing.sim.rpc import Request, Response

CALL_S = 3.0
#: Delay before a channel reconnects to its server; grpc's default of one second is too long here.
_BACKOFF_MS = 100
_OPTIONS = [
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", _BACKOFF_MS),
    ("grpc.min_reconnect_backoff_ms", _BACKOFF_MS),
    ("grpc.max_reconnect_backoff_ms", _BACKOFF_MS),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
]


def failure(error: grpc.RpcError) -> ApiError:
    """The error that trimaran's client would raise: it says whether the request may have had an effect."""
    text = error.details() or ""
    if "failed to connect to all addresses" in text:
        return NotSent("grpc", text)
    return from_status(error.code().value[0], text)


class Credentials(NamedTuple):
    """`authority` is the PEM of the servers' CA, if they use TLS."""

    authority: bytes = b""
    token: str = ""


class Client:
    """Every method raises grpc.RpcError."""

    def __init__(self, address: str, credentials: Credentials = Credentials(), *, retries: bool = True) -> None:  # noqa: B008
        """Turn `retries` off for streams to a member that may stop.

        grpcio repeats a call that a GOAWAY has refused. In 1.86, a stream hangs if that attempt cannot connect, even
        after it is cancelled.
        """
        options = [*_OPTIONS, ("grpc.enable_retries", int(retries))]
        self.address = address
        self._metadata = [("token", credentials.token)] if credentials.token else []
        if credentials.authority:
            tls = grpc.ssl_channel_credentials(credentials.authority)
            self._channel = grpc.secure_channel(address, tls, options=options)
        else:
            self._channel = grpc.insecure_channel(address, options=options)

    def close(self) -> None:
        self._channel.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def call(self, path: str, request: Any, answer: Any, timeout_s: float = CALL_S) -> Any:
        full = path if path.startswith("/") else f"/etcdserverpb.{path}"
        made = self._channel.unary_unary(full, _serialize, answer.FromString)
        return made(request, timeout=timeout_s, metadata=self._metadata)

    def snapshot(self, timeout_s: float = 60.0) -> Any:
        made = self._channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", None, pb.SnapshotResponse.FromString)
        return made(b"", timeout=timeout_s, metadata=self._metadata)

    def stream(self, path: str, requests: Iterator[Any], answer: Any, *, needs_leader: bool = False) -> Any:
        made = self._channel.stream_stream(f"/etcdserverpb.{path}", _serialize, answer.FromString)
        return made(requests, metadata=self._metadata + ([("hasleader", "true")] if needs_leader else []))

    def ask(self, request: Request, timeout_s: float = CALL_S) -> Response:
        """Send any request that histories can record, except a lease renewal, which is a stream."""
        data = self._channel.unary_unary(rpc.path(request))(
            rpc.encode(request), timeout=timeout_s, metadata=self._metadata
        )
        return rpc.decode(request, data)

    def put(self, key: bytes, value: bytes, lease: int = 0, timeout_s: float = CALL_S) -> Any:
        return self.call("KV/Put", pb.PutRequest(key=key, value=value, lease=lease), pb.PutResponse, timeout_s)

    def range(
        self, key: bytes, end: bytes = b"", *, revision: int = 0, serializable: bool = False, timeout_s: float = CALL_S
    ) -> Any:
        request = pb.RangeRequest(key=key, range_end=end, revision=revision, serializable=serializable)
        return self.call("KV/Range", request, pb.RangeResponse, timeout_s)

    def delete(self, key: bytes, timeout_s: float = CALL_S) -> Any:
        return self.call("KV/DeleteRange", pb.DeleteRangeRequest(key=key), pb.DeleteRangeResponse, timeout_s)

    def status(self, timeout_s: float = CALL_S) -> Any:
        return self.call("Maintenance/Status", pb.StatusRequest(), pb.StatusResponse, timeout_s)

    def hash_kv(self, revision: int) -> tuple[int, int]:
        """(compaction revision, hash) up to `revision`."""
        answer = self.call("Maintenance/HashKV", pb.HashKVRequest(revision=revision), pb.HashKVResponse, 10.0)
        return answer.compact_revision, answer.hash

    def compact(self, revision: int) -> Any:
        return self.call("KV/Compact", pb.CompactionRequest(revision=revision), pb.CompactionResponse)

    def grant(self, ttl_s: int, id: int = 0) -> Any:
        return self.call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl_s, ID=id), pb.LeaseGrantResponse)

    def revoke(self, lease: int) -> Any:
        return self.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), pb.LeaseRevokeResponse)

    def time_to_live(self, lease: int) -> Any:
        request = pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
        return self.call("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)

    def keep_alive(self, lease: int, timeout_s: float = CALL_S) -> int:
        """Renew the lease once. Returns its TTL; 0 if the lease is gone."""
        made = self._channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive", _serialize, pb.LeaseKeepAliveResponse.FromString
        )
        for answer in made(iter([pb.LeaseKeepAliveRequest(ID=lease)]), timeout=timeout_s, metadata=self._metadata):
            return int(answer.TTL)
        return 0

    def members(self, *, linearizable: bool = True) -> Sequence[Any]:
        request = pb.MemberListRequest(linearizable=linearizable)
        return list(self.call("Cluster/MemberList", request, pb.MemberListResponse).members)

    def member_add(self, url: str, *, learner: bool = False) -> Any:
        request = pb.MemberAddRequest(peerURLs=[url], isLearner=learner)
        return self.call("Cluster/MemberAdd", request, pb.MemberAddResponse, 10.0)

    def member_remove(self, id: int) -> Any:
        return self.call("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=id), pb.MemberRemoveResponse, 10.0)

    def member_promote(self, id: int) -> Any:
        return self.call("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=id), pb.MemberPromoteResponse, 10.0)

    def move_leader(self, to: int) -> Any:
        return self.call("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=to), pb.MoveLeaderResponse)


def _serialize(message: Any) -> bytes:
    return bytes(message.SerializeToString())
