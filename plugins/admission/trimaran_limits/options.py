"""The options of the `limits` admission check."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from trimaran_support.tables import table


class Rate(NamedTuple):
    per_second: float
    burst: float


class PrefixLimits(NamedTuple):
    max_keys: int | None
    max_value_bytes: int | None


@dataclass(frozen=True, slots=True)
class LimitsOptions:
    """Request rates, key counts and value sizes.

    Attributes:
        requests_per_second: the rate for each user, and for each host of anonymous callers.
        burst: how many requests an idle caller may send at once. Defaults to one second's worth.
        users: a table that overrides those two options for individual users.
        limit_embedded: whether the rate also applies to the program that embeds the member.
        prefixes: a table with `max_keys` and `max_value_bytes` for each key prefix.
    """

    requests_per_second: float = math.inf
    burst: int | None = None
    users: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    limit_embedded: bool = False
    prefixes: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        default, users, prefixes = self.default_rate(), self.user_rates(), self.prefix_limits()
        if default is None and not users and not prefixes:
            raise ValueError("no limit is set: set requests_per_second, users or prefixes")

    def default_rate(self) -> Rate | None:
        """None for no limit."""
        return _rate({"requests_per_second": self.requests_per_second, "burst": self.burst}, "limits")

    def user_rates(self) -> dict[str, Rate | None]:
        return {name: _rate(values, f'user "{name}"') for name, values in table(self.users, "users").items()}

    def prefix_limits(self) -> dict[bytes, PrefixLimits]:
        return {
            prefix.encode(): _prefix_limits(values, f'prefix "{prefix}"')
            for prefix, values in table(self.prefixes, "prefixes").items()
        }


def _rate(value: object, where: str) -> Rate | None:
    values = table(value, where, ("requests_per_second", "burst"))
    per_second, burst = values.get("requests_per_second"), _count(values, "burst", where, minimum=1)
    if isinstance(per_second, bool) or not isinstance(per_second, int | float) or not per_second > 0:
        raise ValueError(f"requests_per_second of {where} must be a positive number, or inf for no limit")
    if per_second != math.inf:
        return Rate(per_second, burst or max(per_second, 1))
    if burst is not None:
        raise ValueError(f"{where}: burst has no effect without a finite requests_per_second")
    return None


def _prefix_limits(value: object, where: str) -> PrefixLimits:
    values = table(value, where, PrefixLimits._fields)
    if not values:
        raise ValueError(f"{where} has no limit: set max_keys or max_value_bytes")
    return PrefixLimits(*(_count(values, name, where, minimum=0) for name in PrefixLimits._fields))


def _count(values: Mapping[str, Any], name: str, where: str, *, minimum: int) -> int | None:
    count = values.get(name)
    if count is not None and (isinstance(count, bool) or not isinstance(count, int) or count < minimum):
        raise ValueError(f"{name} of {where} is {count!r}; expected a whole number of at least {minimum}")
    return count
