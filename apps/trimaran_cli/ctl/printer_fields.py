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

    def range(self, response: pb.RangeResponse) -> Lines:
        yield from self.header(response.header)
        for kv in response.kvs:
            yield from self.kv(kv)
        yield f'"More" : {boolean(response.more)}'
        yield f'"Count" : {response.count}'

    def put(self, response: pb.PutResponse) -> Lines:
        yield from self.header(response.header)
        if response.HasField("prev_kv"):
            yield from self.kv(response.prev_kv, "Prev")

    def delete(self, response: pb.DeleteRangeResponse) -> Lines:
        yield from self.header(response.header)
        yield f'"Deleted" : {response.deleted}'
        for kv in response.prev_kvs:
            yield from self.kv(kv, "Prev")

    def txn(self, response: pb.TxnResponse) -> Lines:
        yield from self.header(response.header)
        yield f'"Succeeded" : {boolean(response.succeeded)}'
        for each in response.responses:
            which = each.WhichOneof("response")
            if which == "response_put":
                yield from self.put(each.response_put)
            elif which == "response_range":
                yield from self.range(each.response_range)
            elif which == "response_delete_range":
                yield from self.delete(each.response_delete_range)

    def watch(self, response: pb.WatchResponse) -> Lines:
        yield from self.header(response.header)
        for event in response.events:
            yield f'"Type" : {"DELETE" if event.type else "PUT"}'
            if event.HasField("prev_kv"):
                yield from self.kv(event.prev_kv, "Prev")
            yield from self.kv(event.kv)

    def lease_granted(self, response: Any) -> Lines:
        yield from self.header(response.header)
        yield f'"ID" : {self.lease(response.ID)}'
        yield f'"TTL" : {response.TTL}'

    def lease_told(self, response: pb.LeaseTimeToLiveResponse) -> Lines:
        yield from self.lease_granted(response)
        yield f'"GrantedTTL" : {response.grantedTTL}'
        for key in response.keys:
            yield f'"Key" : {quote(key)}'

    def leases(self, response: pb.LeaseLeasesResponse) -> Lines:
        yield from self.header(response.header)
        for lease in response.leases:
            yield f'"ID" : {self.lease(lease.ID)}'

    def members(self, response: pb.MemberListResponse) -> Lines:
        yield from self.header(response.header)
        for member in response.members:
            yield f'"ID" : {self.id(member.ID)}'
            yield f'"Name" : {quote(member.name)}'
            yield from [f'"PeerURL" : {quote(url)}' for url in member.peerURLs]
            yield from [f'"ClientURL" : {quote(url)}' for url in member.clientURLs]
            yield f'"IsLearner" : {boolean(member.isLearner)}'
            yield ""

    def alarms(self, response: pb.AlarmResponse) -> Lines:
        yield from self.header(response.header)
        for alarm in response.alarms:
            yield f'"MemberID" : {self.id(alarm.memberID)}'
            yield f'"AlarmType" : {pb.AlarmType.Name(alarm.alarm)}'
            yield ""

    def role(self, response: pb.AuthRoleGetResponse) -> Lines:
        yield from self.header(response.header)
        for permission in response.perm:
            yield f'"PermType" :  {pb.Permission.Type.Name(permission.permType)}'
            yield f'"Key" : {quote(permission.key)}'
            yield f'"RangeEnd" : {quote(permission.range_end)}'

    def roles(self, response: pb.AuthRoleListResponse) -> Lines:
        yield from self.header(response.header)
        yield '"Roles" :' + "".join([f" {quote(role)}" for role in response.roles])

    def status(self, response: pb.StatusResponse) -> Lines:
        yield from self.header(response.header)
        yield f'"Version" : {quote(response.version)}'
        yield f'"StorageVersion" : {quote(response.storageVersion)}'
        yield f'"DBSize" : {response.dbSize}'
        yield f'"DBSizeInUse" : {response.dbSizeInUse}'
        yield f'"DBSizeQuota" : {response.dbSizeQuota}'
        yield f'"Leader" : {response.leader}'
        yield f'"IsLearner" : {boolean(response.isLearner)}'
        yield f'"RaftIndex" : {response.raftIndex}'
        yield f'"RaftAppliedIndex" : {response.raftAppliedIndex}'
        yield f'"Errors" : [{" ".join(response.errors)}]'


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
