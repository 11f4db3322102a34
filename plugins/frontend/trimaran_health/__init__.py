"""grpc.health.v1: whether this member is alive, for load balancers and orchestrators.

A member without a leader counts as alive, because a restart would not help. /health and /readyz report a missing
leader.

Source: the gRPC health checking protocol; etcd server/etcdserver/api/v3rpc/health.go (which services are named).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from trimaran.api.call import Call, Method
from trimaran.api.errors import StatusCode
from trimaran.api.messages import HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse
from trimaran.member.services.base import later, run_for, with_request, writable
from trimaran.member.steps import Steps

if TYPE_CHECKING:
    from trimaran.member.member import Member

SERVICE = "/grpc.health.v1.Health/"
_NAMED = ("", "etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease")
#: How often a Watch call checks for a change, in seconds.
_WATCH_INTERVAL_S = 1.0


def methods(member: Member) -> Mapping[str, Method]:
    def status(service: str) -> int:
        if service not in _NAMED:
            return HealthCheckResponse.SERVICE_UNKNOWN
        return HealthCheckResponse.SERVING if member.stopped is None else HealthCheckResponse.NOT_SERVING

    def check(call: Call, request: HealthCheckRequest) -> None:
        now = status(request.service)
        if now == HealthCheckResponse.SERVICE_UNKNOWN:
            call.fail(int(StatusCode.NOT_FOUND), "unknown service")
        else:
            call.reply(HealthCheckResponse(status=now).SerializeToString())

    def list_all(call: Call, _request: HealthListRequest) -> None:
        statuses = {service: HealthCheckResponse(status=status(service)) for service in _NAMED}
        call.reply(HealthListResponse(statuses=statuses).SerializeToString())

    def watch(call: Call, request: HealthCheckRequest) -> None:
        run_for(member, call, changes(call, request.service))

    def changes(call: Call, service: str) -> Steps:
        last = -1
        while True:
            now = status(service)
            if now != last:
                last = now
                if not call.send(HealthCheckResponse(status=now).SerializeToString()):
                    yield writable(call)
            yield later(member, _WATCH_INTERVAL_S)

    return {
        SERVICE + "Check": with_request(member, SERVICE + "Check", check),
        SERVICE + "List": with_request(member, SERVICE + "List", list_all),
        SERVICE + "Watch": with_request(member, SERVICE + "Watch", watch),
    }
