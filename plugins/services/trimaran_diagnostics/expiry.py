"""Logs certificates that are about to expire, because a cluster inside an application has no operator to run `doctor`."""

from __future__ import annotations

from typing import Final

from trimaran.hooks.activity import Activity
from trimaran.hooks.log import Logger
from trimaran_diagnostics.checkup.facts import Certificate
from trimaran_diagnostics.checkup.rules import notice_s
from trimaran_diagnostics.description import certificates

CHECK_S: Final = 3600.0
_ADVICE: Final = "run `trimaran cluster renew`, or replace it; the member cannot be reached once it has expired"


def warn_of_expiry(activity: Activity, log: Logger) -> None:
    for each in (Certificate(**found) for found in certificates(activity) if "error" not in found):
        if (left_s := each.valid_until - activity.unix_time()) < notice_s(each):
            log.warning("certificate_expiring", file=each.source, days_left=int(left_s // 86400), next_step=_ADVICE)
