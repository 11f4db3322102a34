"""Prints responses as lines of `"Name" : value`, for shell scripts.

Source: etcd etcdctl/ctlv3/command/printer_fields.go of 3.6: a header's revision is left out if it is 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran_cli.ctl.gotext import boolean, quote

Lines = Iterator[str]


def fields_of(message: Message, *, hexadecimal: bool) -> Lines | None:
    """None for a message that etcdctl does not print in this format."""
    form = _FORMS.get(message.DESCRIPTOR.name)
    return None if form is None else form(_Fields(hexadecimal), message)


class _Fields:
    def __init__(self, hexadecimal: bool) -> None:
        self._hex = hexadecimal

    def id(self, number: int) -> str:
        return f"{number:x}" if self._hex else str(number)

    def lease(self, number: int) -> str:
        return f"{number:016x}" if self._hex else str(number)

    def header(self, header: pb.ResponseHeader) -> Lines:
        yield f'"ClusterID" : {self.id(header.cluster_id)}'
        yield f'"MemberID" : {self.id(header.member_id)}'
        if header.revision > 0:
            yield f'"Revision" : {header.revision}'
        yield f'"RaftTerm" : {header.raft_term}'

    def kv(self, kv: pb.KeyValue, prefix: str = "") -> Lines:
        yield f'"{prefix}Key" : {quote(kv.key)}'
        yield f'"{prefix}CreateRevision" : {kv.create_revision}'
        yield f'"{prefix}ModRevision" : {kv.mod_revision}'
        yield f'"{prefix}Version" : {kv.version}'
        yield f'"{prefix}Value" : {quote(kv.value)}'
        yield f'"{prefix}Lease" : {self.lease(kv.lease)}'

    def only_header(self, message: Any) -> Lines:
        return self.header(message.header)

    def range(self, answer: pb.RangeResponse) -> Lines:
        yield from self.header(answer.header)
        for kv in answer.kvs:
            yield from self.kv(kv)
        yield f'"More" : {boolean(answer.more)}'
        yield f'"Count" : {answer.count}'

    def put(self, answer: pb.PutResponse) -> Lines:
        yield from self.header(answer.header)
        if answer.HasField("prev_kv"):
            yield from self.kv(answer.prev_kv, "Prev")

    def delete(self, answer: pb.DeleteRangeResponse) -> Lines:
        yield from self.header(answer.header)
        yield f'"Deleted" : {answer.deleted}'
        for kv in answer.prev_kvs:
            yield from self.kv(kv, "Prev")

    def txn(self, answer: pb.TxnResponse) -> Lines:
        yield from self.header(answer.header)
        yield f'"Succeeded" : {boolean(answer.succeeded)}'
        for each in answer.responses:
            which = each.WhichOneof("response")
            if which == "response_put":
                yield from self.put(each.response_put)
            elif which == "response_range":
                yield from self.range(each.response_range)
            elif which == "response_delete_range":
                yield from self.delete(each.response_delete_range)

    def watch(self, answer: pb.WatchResponse) -> Lines:
        yield from self.header(answer.header)
        for event in answer.events:
            yield f'"Type" : {"DELETE" if event.type else "PUT"}'
            if event.HasField("prev_kv"):
                yield from self.kv(event.prev_kv, "Prev")
            yield from self.kv(event.kv)

    def lease_granted(self, answer: Any) -> Lines:
        yield from self.header(answer.header)
        yield f'"ID" : {self.lease(answer.ID)}'
        yield f'"TTL" : {answer.TTL}'

    def lease_told(self, answer: pb.LeaseTimeToLiveResponse) -> Lines:
        yield from self.lease_granted(answer)
        yield f'"GrantedTTL" : {answer.grantedTTL}'
        for key in answer.keys:
            yield f'"Key" : {quote(key)}'

    def leases(self, answer: pb.LeaseLeasesResponse) -> Lines:
        yield from self.header(answer.header)
        for lease in answer.leases:
            yield f'"ID" : {self.lease(lease.ID)}'

    def members(self, answer: pb.MemberListResponse) -> Lines:
        yield from self.header(answer.header)
        for member in answer.members:
            yield f'"ID" : {self.id(member.ID)}'
            yield f'"Name" : {quote(member.name)}'
            yield from [f'"PeerURL" : {quote(url)}' for url in member.peerURLs]
            yield from [f'"ClientURL" : {quote(url)}' for url in member.clientURLs]
            yield f'"IsLearner" : {boolean(member.isLearner)}'
            yield ""

    def alarms(self, answer: pb.AlarmResponse) -> Lines:
        yield from self.header(answer.header)
        for alarm in answer.alarms:
            yield f'"MemberID" : {self.id(alarm.memberID)}'
            yield f'"AlarmType" : {pb.AlarmType.Name(alarm.alarm)}'
            yield ""

    def role(self, answer: pb.AuthRoleGetResponse) -> Lines:
        yield from self.header(answer.header)
        for permission in answer.perm:
            yield f'"PermType" :  {pb.Permission.Type.Name(permission.permType)}'
            yield f'"Key" : {quote(permission.key)}'
            yield f'"RangeEnd" : {quote(permission.range_end)}'

    def roles(self, answer: pb.AuthRoleListResponse) -> Lines:
        yield from self.header(answer.header)
        yield '"Roles" :' + "".join([f" {quote(role)}" for role in answer.roles])

    def status(self, answer: pb.StatusResponse) -> Lines:
        yield from self.header(answer.header)
        yield f'"Version" : {quote(answer.version)}'
        yield f'"StorageVersion" : {quote(answer.storageVersion)}'
        yield f'"DBSize" : {answer.dbSize}'
        yield f'"DBSizeInUse" : {answer.dbSizeInUse}'
        yield f'"DBSizeQuota" : {answer.dbSizeQuota}'
        yield f'"Leader" : {answer.leader}'
        yield f'"IsLearner" : {boolean(answer.isLearner)}'
        yield f'"RaftIndex" : {answer.raftIndex}'
        yield f'"RaftAppliedIndex" : {answer.raftAppliedIndex}'
        yield f'"Errors" : [{" ".join(answer.errors)}]'


_FORMS: dict[str, Callable[[_Fields, Any], Lines]] = {
    "RangeResponse": _Fields.range,
    "PutResponse": _Fields.put,
    "DeleteRangeResponse": _Fields.delete,
    "TxnResponse": _Fields.txn,
    "WatchResponse": _Fields.watch,
    "LeaseGrantResponse": _Fields.lease_granted,
    "LeaseRevokeResponse": _Fields.only_header,
    "LeaseKeepAliveResponse": _Fields.lease_granted,
    "LeaseTimeToLiveResponse": _Fields.lease_told,
    "LeaseLeasesResponse": _Fields.leases,
    "MemberListResponse": _Fields.members,
    "AlarmResponse": _Fields.alarms,
    "StatusResponse": _Fields.status,
    "AuthRoleGetResponse": _Fields.role,
    "AuthRoleListResponse": _Fields.roles,
    **dict.fromkeys(
        [
            "AuthRoleAddResponse",
            "HashKVResponse",
            "AuthRoleDeleteResponse",
            "AuthRoleGrantPermissionResponse",
            "AuthRoleRevokePermissionResponse",
            "AuthUserAddResponse",
            "AuthUserChangePasswordResponse",
            "AuthUserGrantRoleResponse",
            "AuthUserRevokeRoleResponse",
            "AuthUserDeleteResponse",
        ],
        _Fields.only_header,
    ),
}
