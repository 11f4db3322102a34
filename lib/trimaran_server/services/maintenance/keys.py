"""Key rotation across a cluster: any member reports on any other, and starts its re-encryption.

The calls go over the peer transport, so they also reach embedded members without a client URL, and learners.
An encrypted member also warns of an unencrypted peer, and of a key file with which it could not restart.
"""

from __future__ import annotations

from functools import partial
from typing import Final, Protocol, cast

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import DecodeError
from google.protobuf.struct_pb2 import Struct

from trimaran.api import errors
from trimaran.api.call import Access, OnLearners
from trimaran.api.errors import ApiError
from trimaran.api.rpc_spec import RpcSpec
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.services.maintenance.store_port import StorePort
from trimaran_support.key_report import DONE, REENCRYPT_PATH, RUNNING, STATUS_PATH, KeyReport

_CHECK_S: Final = 1.0


class Keys(Protocol):
    """The wrapper `encrypted`, as this module sees it."""

    def report(self) -> KeyReport: ...

    def learn(self, other: KeyReport) -> None: ...


class KeyService:
    def __init__(self, pipeline: Pipeline, port: StorePort) -> None:
        self._member = member = pipeline.member
        self._port = port
        self._keys = cast("Keys | None", port.wrappers.named("encrypted"))
        self._job = ""
        #: By peer, the start of the link over which it was last asked.
        self._asked: dict[int, float] = {}
        self._differing: set[int] = set()
        #: The missing keys of the last check, and those that were logged.
        self._missing: list[str] = []
        self._logged: list[str] = []
        for path, method in ((STATUS_PATH, PeerMethod.KEYS), (REENCRYPT_PATH, PeerMethod.REENCRYPT)):
            spec = RpcSpec(path, Struct.FromString, Access.ROOT, on_learners=OnLearners.ALL, retryable=True)
            pipeline.add(spec, partial(self._called, method))
            member.peer_rpcs.serve(method, partial(self._asked_by_peer, method))
        if self._keys is not None:
            member.timers.call_after(_CHECK_S, self._check)

    def _called(self, method: PeerMethod, call: ServedCall, request: Struct) -> None:
        member = self._member
        wanted = MessageToDict(request).get("member", f"{member.id:x}")
        if wanted == f"{member.id:x}":
            call.reply(self._perform(method))
            return
        peer = next((each.id for each in member.machine.members.all() if f"{each.id:x}" == wanted), None)
        if peer is None:
            raise errors.MemberNotFound
        if peer not in member.linked_since:
            raise errors.TimeoutDueToConnectionLost  # the peer RPC would wait for the link
        self._ask(peer, method, lambda got: call.fail(got) if isinstance(got, ApiError) else call.reply(got))

    def _perform(self, method: PeerMethod) -> bytes:
        if method is PeerMethod.REENCRYPT and self._job != RUNNING:
            self._job = RUNNING
            self._port.defragment(self._finished)
        return self._report().encode()

    def _finished(self, failure: Exception | None) -> None:
        self._job = DONE if failure is None else f"failed: {failure}"

    def _report(self) -> KeyReport:
        report = KeyReport() if self._keys is None else self._keys.report()
        return report._replace(job=self._job, encrypts=self._port.wrappers.encrypts)

    # Between members. Each side of a call gets the other's report.

    def _ask(self, peer: int, method: PeerMethod, done: Done) -> None:
        def responded(response: bytes | ApiError) -> None:
            done(response if isinstance(response, ApiError) else self._received(peer, response) or response)

        own = self._member.id.to_bytes(8) + self._report().encode()
        self._member.peer_rpcs.call(peer, method, own, responded)

    def _asked_by_peer(self, method: PeerMethod, body: bytes, done: Done) -> None:
        done(self._received(int.from_bytes(body[:8]), body[8:]) or self._perform(method))

    def _received(self, peer: int, data: bytes) -> ApiError | None:
        try:
            other = KeyReport.decode(data)
        except (DecodeError, TypeError, ValueError, OverflowError) as error:
            return ApiError(f"member {peer:x} sent an invalid report of its keys: {error}")
        if self._keys is not None:
            self._keys.learn(other)
        if bool(other.active) == (self._keys is not None):
            self._differing.discard(peer)
        elif peer not in self._differing:
            self._differing.add(peer)
            plain, encrypted = (self._member.id, peer) if other.active else (peer, self._member.id)
            self._member.host.warn(
                "member_not_encrypted",
                unencrypted=f"{plain:x}",
                encrypted=f"{encrypted:x}",
                next_step="replace the unencrypted member with one that has --wrappers encrypted: see docs/encryption.md",
            )
        return None

    # The periodic check of an encrypted member.

    def _check(self) -> None:
        member = self._member
        if member.stopped is not None:
            return
        report = self._report()
        missing = [] if report.file_problem else report.missing  # the keyring logs a problem of the file
        if report.has_shared_log and missing and missing != self._missing:
            # Another member may have saved a snapshot that makes them unnecessary. The next check knows.
            for peer in list(member.linked_since):
                self._ask(peer, PeerMethod.KEYS, lambda _: None)
        else:
            self._log_missing(missing)
        self._missing = missing
        if not report.has_shared_log:  # a shared log refuses an unencrypted member
            self._ask_new_peers()
        member.timers.call_after(_CHECK_S, self._check)

    def _log_missing(self, missing: list[str]) -> None:
        if missing and missing != self._logged:
            self._member.host.warn(
                "encryption_key_missing",
                keys=missing,
                reason="the data needs keys that the key file lacks, so this member could not restart",
                next_step="keep it running, and run `trimaran encryption reencrypt` or `trimaran encryption restore-key`",
            )
        self._logged = missing

    def _ask_new_peers(self) -> None:
        linked = self._member.linked_since
        new = [peer for peer, since in linked.items() if self._asked.get(peer) != since]
        self._asked = dict(linked)
        for peer in new:
            self._ask(peer, PeerMethod.KEYS, partial(self._repeat_on_failure, peer))

    def _repeat_on_failure(self, peer: int, response: bytes | ApiError) -> None:
        if isinstance(response, ApiError):
            self._asked.pop(peer, None)
