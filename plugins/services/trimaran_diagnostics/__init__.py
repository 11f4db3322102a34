"""The slow-request log, and the Diagnostics service behind `trimaran top`, `list` and `doctor` (docs/diagnostics.md)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.call import Access, OnLearners
from trimaran.hooks import hookimpl
from trimaran.hooks.services import ServiceMethod, ServicesOptions, ServicesPlugin
from trimaran_diagnostics import expiry
from trimaran_diagnostics.console_calls import CONSOLE, task_methods
from trimaran_diagnostics.describing import Descriptions
from trimaran_diagnostics.health import Health
from trimaran_diagnostics.leases import Leases
from trimaran_diagnostics.listing import Listings
from trimaran_diagnostics.slow_log import SlowLog, SlowLogOptions
from trimaran_diagnostics.top import Top
from trimaran_diagnostics.trends import Trends

SERVICE: Final = "/trimaran.Diagnostics/"


def _open(given: ServicesOptions) -> Sequence[ServiceMethod]:
    activity = given.activity
    if activity is None:
        raise ValueError("it needs the activity of a member")
    slow_log = SlowLog(given.options, given.log, activity.now, may_log_keys=activity.config.may_log_keys)
    activity.observe(slow_log.call_ended, slow_log.longer_than_s)
    activity.every(expiry.CHECK_S, partial(expiry.warn_of_expiry, activity, given.log))
    listings, descriptions = Listings(activity), Descriptions(activity)
    report = partial(
        ServiceMethod,
        request=pb.DescribeRequest,
        response=pb.MemberDescription,
        on_learners=OnLearners.ALL,
        read_only=True,
    )
    return [
        ServiceMethod(SERVICE + name, request, handle, access=Access.ROOT, on_learners=OnLearners.ALL)
        for name, request, handle in (
            ("Top", pb.TopRequest, Top(activity).handle),
            ("Connections", pb.ConnectionsRequest, listings.connections),
            ("Watches", pb.WatchesRequest, listings.watches),
            ("Leases", pb.LeasesRequest, Leases(activity).handle),
            ("Describe", pb.DescribeRequest, descriptions.handle),
        )
    ] + [
        report(CONSOLE + "Health", handle=Health(activity, descriptions).handle, access=Access.ROOT),
        report(CONSOLE + "Trends", handle=Trends(activity).handle, access=Access.USER),
        *task_methods(),
    ]


@hookimpl
def trimaran_services() -> ServicesPlugin:
    summary = "logs slow requests, and serves `trimaran top`, `list` and `doctor`"
    return ServicesPlugin("diagnostics", summary, _open, SlowLogOptions)
