"""The slow-request log, and the Diagnostics service behind `trimaran top`, `list` and `doctor` (docs/diagnostics.md)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.call import Access, OnLearners
from trimaran.hooks import hookimpl
from trimaran.hooks.services import ServiceMethod, ServicesOptions, ServicesPlugin
from trimaran_diagnostics.describing import Descriptions
from trimaran_diagnostics.leases import Leases
from trimaran_diagnostics.listing import Listings
from trimaran_diagnostics.slow_log import SlowLog, SlowLogOptions
from trimaran_diagnostics.top import Top

SERVICE: Final = "/trimaran.Diagnostics/"


def _open(given: ServicesOptions) -> Sequence[ServiceMethod]:
    activity = given.activity
    if activity is None:
        raise ValueError("it needs the activity of a member")
    slow_log = SlowLog(given.options, given.log, activity.now)
    activity.observe(slow_log.call_ended, slow_log.longer_than_s)
    listings = Listings(activity)
    return [
        ServiceMethod(SERVICE + name, request, handle, access=Access.ROOT, on_learners=OnLearners.ALL)
        for name, request, handle in (
            ("Top", pb.TopRequest, Top(activity).handle),
            ("Connections", pb.ConnectionsRequest, listings.connections),
            ("Watches", pb.WatchesRequest, listings.watches),
            ("Leases", pb.LeasesRequest, Leases(activity).handle),
            ("Describe", pb.DescribeRequest, Descriptions(activity).handle),
        )
    ]


@hookimpl
def trimaran_services() -> ServicesPlugin:
    summary = "logs slow requests, and serves `trimaran top`, `list` and `doctor`"
    return ServicesPlugin("diagnostics", summary, _open, SlowLogOptions)
