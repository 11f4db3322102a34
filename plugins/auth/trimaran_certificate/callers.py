"""Finds the user of a certificate's common name: the name itself, or as the options define.

The user's groups are the O and OU attributes of the certificate's subject.
If any option is set, a common name that it does not cover has no user.
Invariant: without a certificate there is no user.
Source: etcd server/auth/store.go, AuthInfoFromTLS (behaviour, and why a gateway's certificate is ignored).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from trimaran.hooks.auth import AuthOptions, Caller, Callers, CertificateName

#: grpc-gateway adds this metadata to forwarded requests. Their certificate is the gateway's own, not its client's.
_GATEWAY: Final = "grpcgateway-accept"


@dataclass(frozen=True, slots=True)
class CertificateOptions:
    """How client certificates map to users and groups.

    Attributes:
        users: a table that maps common names to users. Other names have no user.
        strip_suffix: with `".clients.example"`, `alice.clients.example` is `alice`. Names without the suffix have no
            user.
        groups_from: the attributes of the certificate's subject whose values are the user's groups.
        groups_prefix: prepended to each group.
    """

    users: Mapping[str, str] = field(default_factory=dict)
    strip_suffix: str = ""
    groups_from: Sequence[str] = ("O", "OU")
    groups_prefix: str = ""

    def __post_init__(self) -> None:
        if not isinstance(self.users, Mapping) or not all(map(_is_pair, self.users.items())):
            raise ValueError('users must be a table from common names to users: users = {"common name" = "user"}')
        if not isinstance(self.strip_suffix, str):
            raise TypeError(f"strip_suffix is {self.strip_suffix!r}; expected a string, the suffix of the common names")
        if self.users and self.strip_suffix:
            raise ValueError("users and strip_suffix are mutually exclusive: set only one")
        if isinstance(self.groups_from, str) or any(name not in ("O", "OU") for name in self.groups_from):
            raise ValueError(f'groups_from is {self.groups_from!r}; expected ["O", "OU"], one of them, or []')


def _is_pair(pair: tuple[object, object]) -> bool:
    return all(isinstance(name, str) and name for name in pair)


def open_callers(options: AuthOptions) -> Callers:
    chosen = options.options if isinstance(options.options, CertificateOptions) else CertificateOptions()
    return CertificateCallers(chosen)


class CertificateCallers:
    def __init__(self, options: CertificateOptions) -> None:
        self._users = dict(options.users)
        self._suffix = options.strip_suffix
        self._from_organizations = "O" in options.groups_from
        self._from_units = "OU" in options.groups_from
        self._groups_prefix = options.groups_prefix

    def identify(self, caller: Caller) -> str | None:
        name = caller.common_name
        if not name or _GATEWAY in caller.metadata:
            return None
        if self._users:
            return self._users.get(name)
        if self._suffix and not name.endswith(self._suffix):
            return None
        return name.removesuffix(self._suffix) or None

    def groups_of_caller(self, caller: Caller) -> frozenset[str]:
        name = caller.common_name
        if not isinstance(name, CertificateName) or _GATEWAY in caller.metadata:
            return frozenset()
        return _groups(
            self._groups_prefix,
            name.organizations if self._from_organizations else (),
            name.units if self._from_units else (),
        )


@lru_cache(maxsize=4096)
def _groups(prefix: str, organizations: tuple[str, ...], units: tuple[str, ...]) -> frozenset[str]:
    return frozenset(prefix + name for name in organizations + units if name)
