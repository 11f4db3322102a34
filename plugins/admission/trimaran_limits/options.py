"""The options of the `limits` admission check."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from trimaran.api.quantities import parse_integer
from trimaran_support.literals import require_literal
from trimaran_support.tables import table

#: Keys may be this long even where values must be shorter. It is PATH_MAX, so it fits any key that is a name.
KEY_BYTES_DEFAULT: Final = 4096
_USER_OPTIONS: Final = ("requests_per_second", "burst", "max_leases")


class Rate(NamedTuple):
    per_second: float
    burst: float


class CallerLimits(NamedTuple):
    """None means no limit."""

    rate: Rate | None = None
    max_leases: int | None = None


class PrefixLimits(NamedTuple):
    """None means no limit."""

    max_keys: int | None
    max_value_bytes: int | None
    max_key_bytes: int | None


@dataclass(frozen=True, slots=True)
class LimitsOptions:
    """Request rates, lease counts, key counts, and the sizes of keys and values.

    Attributes:
        requests_per_second: the rate for each user, and for each host of anonymous callers.
        burst: how many requests an idle caller may send at once. Defaults to one second's worth.
        users: a table that overrides `requests_per_second`, `burst` and `max_leases` for individual users.
        limit_embedded: whether the rate and `max_leases` also apply to the program that embeds the member.
        prefixes: a table with `max_keys`, `max_key_bytes` and `max_value_bytes` for each key prefix.
        max_leases: how many leases each user, and each host of anonymous callers, may hold through this member.
        literal: the users and prefixes that look like patterns, but are meant as written.
    """

    requests_per_second: float = math.inf
    burst: int | None = None
    users: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    limit_embedded: bool = False
    prefixes: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    max_leases: int | None = None
    literal: Sequence[str] = ()

    def __post_init__(self) -> None:
        default, users, prefixes = self.default_limits(), self.user_limits(), self.prefix_limits()
        if default == CallerLimits() and not users and not prefixes:
            raise ValueError("no limit is set: set requests_per_second, max_leases, users or prefixes")
        if "" in self.users:
            raise ValueError('user "" matches nobody: set the limits for all callers outside the table users')
        require_literal("user", self.users, self.literal)
        require_literal("prefix", self.prefixes, self.literal)

    def default_limits(self) -> CallerLimits:
        return _caller_limits({name: getattr(self, name) for name in _USER_OPTIONS}, "limits", CallerLimits())

    def user_limits(self) -> dict[str, CallerLimits]:
        default = self.default_limits()
        return {
            name: _caller_limits(values, f'user "{name}"', default)
            for name, values in _entries(self.users, "users", "user", _USER_OPTIONS)
        }

    def prefix_limits(self) -> dict[bytes, PrefixLimits]:
        return {
            prefix.encode(): _prefix_limits(prefix, values)
            for prefix, values in _entries(self.prefixes, "prefixes", "prefix", PrefixLimits._fields)
        }


def _entries(value: object, option: str, noun: str, known: Collection[str]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    for name, entry in table(value, option).items():
        where = f'{noun} "{name}"'
        if (whole := _rejoined(name, table(entry, where))) != name:
            raise ValueError(
                f'{where} looks like "{whole}" split at a dot: write {option}."{whole}" in a file, '
                f"or --plugin-option 'admission.limits.{option}={{\"{whole}\" = {{...}}}}'"
            )
        if not table(entry, where, known):
            raise ValueError(f"{where} has no limit: set one of {', '.join(known)}")
        yield name, entry


def _rejoined(name: str, entry: Mapping[str, Any]) -> str:
    """No limit is a table, so a nested table is the rest of a name that had dots and no quotes."""
    for rest, nested in entry.items():
        if isinstance(nested, Mapping):
            return _rejoined(f"{name}.{rest}", nested)
    return name


def _caller_limits(values: Mapping[str, Any], where: str, default: CallerLimits) -> CallerLimits:
    return CallerLimits(
        _rate(values, where) if "requests_per_second" in values or "burst" in values else default.rate,
        _count(values, "max_leases", where, minimum=0) if "max_leases" in values else default.max_leases,
    )


def _rate(values: Mapping[str, Any], where: str) -> Rate | None:
    per_second, burst = _number(values.get("requests_per_second")), _count(values, "burst", where, minimum=1)
    if per_second is None or not per_second > 0:
        raise ValueError(f"requests_per_second of {where} must be a positive number, or inf for no limit")
    if per_second == math.inf:
        if burst is not None:
            raise ValueError(f"{where}: burst has no effect without a finite requests_per_second")
        return None
    if burst is None and values.get("burst") is not None:
        raise ValueError(f"burst of {where} must be finite; for no limit, set requests_per_second to inf")
    return Rate(per_second, burst or max(per_second, 1))


def _prefix_limits(prefix: str, values: Mapping[str, Any]) -> PrefixLimits:
    where = f'prefix "{prefix}"'
    max_keys, max_value_bytes = (_count(values, name, where, minimum=0) for name in ("max_keys", "max_value_bytes"))
    max_key_bytes = _count(values, "max_key_bytes", where, minimum=len(prefix.encode()))
    if "max_key_bytes" not in values and max_value_bytes is not None:  # or the key could carry what the value may not
        max_key_bytes = max(KEY_BYTES_DEFAULT, max_value_bytes)
    return PrefixLimits(max_keys, max_value_bytes, max_key_bytes)


def _count(values: Mapping[str, Any], name: str, where: str, *, minimum: int) -> int | None:
    """None if it is missing or inf."""
    given = values.get(name)
    if given is None or _number(given) == math.inf:
        return None
    with suppress(ValueError):
        if (number := parse_integer(str(given))) >= minimum:
            return number
    raise ValueError(f"{name} of {where} is {given!r}; expected a whole number of at least {minimum}")


def _number(value: object) -> float | None:
    """None if it is not a number. Flags and environment variables give numbers as strings."""
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        return float(value)
    except ValueError:
        return None
