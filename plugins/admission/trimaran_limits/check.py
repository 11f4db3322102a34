"""Applies the limits to a request. Runs on the member's thread.

etcd's clients recognize an error by its exact text, so the error cannot say which limit was hit. The log does.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

from trimaran.api.errors import ApiError, NoSpace, RequestTooLarge, RequestTooManyRequests
from trimaran.hooks.policy import AdmissionCheck, Delay, Family, PolicyContext, Principal, Request, Verb, counter
from trimaran_limits.leases import Leases
from trimaran_limits.options import CallerLimits, LimitsOptions
from trimaran_limits.quotas import Quotas
from trimaran_limits.rates import Buckets

#: Each kind of limit is logged at most this often.
LOG_INTERVAL_S: Final = 10.0

_LEASE_GRANT: Final = "/etcdserverpb.Lease/LeaseGrant"
_RATE: Final = "requests_per_second"
#: For each limit, its error and the name of its metric.
_LIMITS: Final[dict[str, tuple[type[ApiError], str]]] = {
    _RATE: (RequestTooManyRequests, "trimaran_limits_rate_refusals_total"),
    "max_leases": (NoSpace, "trimaran_limits_lease_count_refusals_total"),
    "max_keys": (NoSpace, "trimaran_limits_key_count_refusals_total"),
    "max_key_bytes": (RequestTooLarge, "trimaran_limits_key_size_refusals_total"),
    "max_value_bytes": (RequestTooLarge, "trimaran_limits_value_size_refusals_total"),
}


def open_limits(context: PolicyContext) -> AdmissionCheck:
    limits = _Limits(context)
    context.add_metrics(limits.metrics)
    return AdmissionCheck(limits.admit, inline=True, every_request=limits.limits_callers, finished=limits.finished)


class _Caller(NamedTuple):
    """A user, or else the host of anonymous callers."""

    user: str
    host: str


class _Limits:
    def __init__(self, context: PolicyContext) -> None:
        options: LimitsOptions = context.options
        self._context = context
        self._default = options.default_limits()
        self._by_user = options.user_limits()
        self._embedded = self._default if options.limit_embedded else CallerLimits()
        self.limits_callers = any(each != CallerLimits() for each in (self._default, *self._by_user.values()))
        # Separate, so that a host is never taken for a user of the same name, and many hosts cannot evict the users.
        self._users = Buckets()
        self._hosts = Buckets()
        self._leases = Leases(context.store.has_lease)
        self._quotas = Quotas(options.prefix_limits(), context.store)
        self._refusals = dict.fromkeys(_LIMITS, 0)
        self._delays = 0
        self._logged_at = dict.fromkeys(_LIMITS, -math.inf)

    def admit(self, request: Request) -> ApiError | Delay | None:
        # A call such as Lock counts once. Refusing one of its inner requests would abort it halfway.
        if self.limits_callers and not request.via and (wait_s := self._take_token(request.principal)):
            return self._above_rate(request, wait_s)
        if request.puts and (exceeded := self._quotas.reserve(request.puts)):
            return self._refuse(exceeded.limit, request.principal, prefix=exceeded.prefix.decode())
        if request.rpc == _LEASE_GRANT and not self._reserve_lease(request):
            return self._refuse("max_leases", request.principal)
        return None

    def finished(self, request: Request) -> None:
        if request.puts:
            self._quotas.release(request.puts)
        elif request.rpc == _LEASE_GRANT and self._limits_of(request.principal).max_leases is not None:
            self._leases.release(_caller(request.principal), _lease_id(request))

    def metrics(self) -> list[Family]:
        refusals = [
            counter(name, f"Requests refused because of {limit}.", self._refusals[limit])
            for limit, (_, name) in _LIMITS.items()
        ]
        text = f"Times that a new watch had to wait because of {_RATE}."
        return [*refusals, counter("trimaran_limits_watch_delays_total", text, self._delays)]

    def _limits_of(self, principal: Principal) -> CallerLimits:
        if principal.name:
            return self._by_user.get(principal.name, self._default)
        return self._embedded if principal.embedded else self._default

    def _take_token(self, principal: Principal) -> float:
        """Returns 0 if the caller is within its rate, and otherwise the seconds until it is."""
        rate = self._limits_of(principal).rate
        if rate is None:
            return 0.0
        buckets, name = (self._users, principal.name) if principal.name else (self._hosts, _host(principal))
        return 0.0 if buckets.take(name, rate, self._context.now()) else buckets.wait_s(name, rate)

    def _above_rate(self, request: Request, wait_s: float) -> ApiError | Delay:
        """Clients resume all their watches together after a reconnect, and never retry one that was refused."""
        if not any(action.verb is Verb.WATCH for action in request.actions):
            return self._refuse(_RATE, request.principal)
        self._delays += 1
        self._log(_RATE, request.principal)
        return Delay(wait_s)

    def _reserve_lease(self, request: Request) -> bool:
        self._leases.forget_if_ended(_lease_id(request))
        limit = self._limits_of(request.principal).max_leases
        return limit is None or self._leases.reserve(_caller(request.principal), limit)

    def _refuse(self, limit: str, principal: Principal, **details: str) -> ApiError:
        self._refusals[limit] += 1
        self._log(limit, principal, **details)
        return _LIMITS[limit][0]()

    def _log(self, limit: str, principal: Principal, **details: str) -> None:
        now = self._context.now()
        if now - self._logged_at[limit] >= LOG_INTERVAL_S:
            self._logged_at[limit] = now
            self._context.log.warning(
                "limit_exceeded", limit=limit, user=principal.name, address=principal.address, **details
            )


def _caller(principal: Principal) -> _Caller:
    return _Caller(principal.name, "" if principal.name else _host(principal))


def _host(principal: Principal) -> str:
    return "embedded" if principal.embedded else principal.address.rpartition(":")[0] or principal.address


def _lease_id(request: Request) -> int:
    """0 if the member has not chosen one yet."""
    return int((request.details or {}).get("ID", 0))
