"""Maintenance calls for operators: `client.maintenance`.

Most of them concern one member. `endpoint` selects it: one of the client's endpoints, or another URL; with None the
client chooses a member. An embedded node has no endpoints, and raises ValueError if one is given.
"""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client.admin.snapshot import Snapshot
from trimaran_client.calls.backend import CallOptions, ServiceCalls
from trimaran_client.data.values_maintenance import Alarm, AlarmKind, KeyspaceHash, Status
from trimaran_client.life.timeouts import one_call

_KINDS = {int(kind): kind for kind in AlarmKind}
#: No timeout, for calls whose duration depends on the size of the store.
_UNBOUNDED = CallOptions()


class Maintenance(ServiceCalls):
    _SERVICE = "/etcdserverpb.Maintenance/"

    # -- alarms

    async def alarms(self) -> tuple[Alarm, ...]:
        """The active alarms of all members."""
        return await self._alarm(pb.AlarmRequest(action=pb.AlarmRequest.GET))

    async def disarm(self, alarm: Alarm) -> bool:
        """Clear one alarm; returns whether it was active. It is raised again if its cause remains."""
        request = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.member_id, alarm=int(alarm.kind))
        return bool(await self._alarm(request))

    async def disarm_all(self) -> tuple[Alarm, ...]:
        """Clear all active alarms, one after the other. Returns the alarms that this call has cleared."""
        with one_call(self._backend, "disarm_all"):
            return tuple([alarm for alarm in await self.alarms() if await self.disarm(alarm)])

    async def _alarm(self, request: pb.AlarmRequest) -> tuple[Alarm, ...]:
        response = await self._call("Alarm", request)
        alarms = pb.AlarmResponse.FromString(response).alarms
        return tuple([Alarm(each.memberID, _KINDS.get(each.alarm, each.alarm)) for each in alarms])

    # -- one member

    async def status(self, endpoint: str | None = None) -> Status:
        """The state of a member. Works without a leader too."""
        data = await self._call("Status", pb.StatusRequest(), endpoint)
        return _status(pb.StatusResponse.FromString(data))

    async def defragment(self, endpoint: str | None = None) -> None:
        """Return free pages to the disk. Takes as long as needed: limit it with a cancel scope, not with `timeout_s`.

        During the call, an etcd member serves no requests and a trimaran member does not write its state to disk.
        """
        unbounded = self._backend.using(_UNBOUNDED)
        await unbounded.call(self._SERVICE + "Defragment", b"", endpoint=endpoint)

    async def hash_kv(self, revision: int = 0, endpoint: str | None = None) -> KeyspaceHash:
        """Hash all keys at `revision`, 0 for the newest. Raises FutureRev, or Compacted for a compacted revision."""
        data = await self._call("HashKV", pb.HashKVRequest(revision=revision), endpoint)
        response = pb.HashKVResponse.FromString(data)
        return KeyspaceHash(response.header.member_id, response.hash, response.compact_revision, response.hash_revision)

    def snapshot(self, endpoint: str | None = None) -> Snapshot:
        """The member's database as bytes, without a timeout: `async with client.maintenance.snapshot() as s`."""
        return Snapshot(self._backend.using(_UNBOUNDED), endpoint)

    # -- the cluster

    async def move_leader(self, member_id: int, endpoint: str | None = None) -> None:
        """Make another member the leader, and wait until it is. With `endpoint` None, the request goes to the leader.

        Raises NotLeader if that member is not the leader, BadLeaderTransferee for a learner or an unknown member.
        """
        with one_call(self._backend, "move_leader"):
            if endpoint is None:
                endpoint = await self._leader_endpoint()
            await self._call("MoveLeader", pb.MoveLeaderRequest(targetID=member_id), endpoint)

    async def _leader_endpoint(self) -> str | None:
        endpoints = self._backend.endpoints
        if len(endpoints) <= 1:
            return None
        for endpoint in endpoints:
            try:
                if (await self.status(endpoint)).is_leader:
                    return endpoint
            except ApiError:
                continue  # try the others; if none is the leader, the call itself raises the error
        return None

    async def downgrade_validate(self, version: str) -> str:
        """Check whether the cluster can be downgraded to `version` ("3.6"); returns its current version.

        Raises ApiError if it cannot.
        """
        return await self._downgrade(pb.DowngradeRequest(action=pb.DowngradeRequest.VALIDATE, version=version))

    async def downgrade_enable(self, version: str) -> str:
        """Start a downgrade. Returns the cluster's current version."""
        return await self._downgrade(pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version=version))

    async def downgrade_cancel(self) -> str:
        """Cancel a downgrade. Returns the cluster's current version."""
        return await self._downgrade(pb.DowngradeRequest(action=pb.DowngradeRequest.CANCEL))

    async def _downgrade(self, request: pb.DowngradeRequest) -> str:
        response = await self._call("Downgrade", request)
        return pb.DowngradeResponse.FromString(response).version


def _status(response: pb.StatusResponse) -> Status:
    return Status(
        cluster_id=response.header.cluster_id,
        member_id=response.header.member_id,
        revision=response.header.revision,
        version=response.version,
        db_size_bytes=response.dbSize,
        db_size_in_use_bytes=response.dbSizeInUse,
        leader=response.leader,
        raft_index=response.raftIndex,
        raft_term=response.raftTerm,
        raft_applied_index=response.raftAppliedIndex,
        is_learner=response.isLearner,
        errors=tuple(response.errors),
        storage_version=response.storageVersion,
        db_size_quota_bytes=response.dbSizeQuota,
        downgrade_target=response.downgradeInfo.targetVersion if response.downgradeInfo.enabled else "",
    )
