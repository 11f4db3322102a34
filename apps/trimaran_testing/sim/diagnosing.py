"""An operator who runs `top` and `list` during faults. The calls may fail, but a response must be consistent."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from trimaran.api import messages as pb
from trimaran.api.services import RPCS
from trimaran_testing.sim.access import ROOT
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host


def diagnose(host: Host) -> None:
    for name, request in (
        ("Top", pb.TopRequest(milliseconds=3_000, limit=2)),
        ("Watches", pb.WatchesRequest()),
        ("Leases", pb.LeasesRequest(key=b"\0", range_end=b"\0")),
        ("Leases", pb.LeasesRequest(client="client")),
    ):
        path = f"/trimaran.Diagnostics/{name}"
        SimCall(host, path, partial(_check, path), lambda _error: None, ROOT).send_request(request.SerializeToString())


def _check(path: str, data: bytes) -> None:
    response: Any = RPCS[path].response.FromString(data)
    if response.header.member_id not in [each.ID for each in response.members]:
        raise Violation("diagnostics", f"the response to {path} lacks its own member: {response}")
    if isinstance(response, pb.TopResponse):
        tables = (response.clients, response.hosts, response.users, response.rpcs)
        if {sum(row.requests for row in table) for table in tables} != {response.total.requests}:
            raise Violation("diagnostics", f"the tables do not add up to the total: {response}")
