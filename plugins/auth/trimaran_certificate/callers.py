"""Finds the user of a certificate's common name: the name itself, or as the options define.

If any option is set, a common name that it does not cover has no user.
Invariant: without a certificate there is no user.
Source: etcd server/auth/store.go, AuthInfoFromTLS (behaviour, and why a gateway's certificate is ignored).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from trimaran.hooks.auth import AuthOptions, Caller, Callers

#: grpc-gateway adds this metadata to forwarded requests. Their certificate is the gateway's own, not its client's.
_GATEWAY: Final = "grpcgateway-accept"


@dataclass(frozen=True, slots=True)
class CertificateOptions:
    """`users`: a table from common names to users.

    `strip_suffix`: with `.clients.example`, `alice.clients.example` is alice.
    """

    users: Mapping[str, str] = field(default_factory=dict)
    strip_suffix: str = ""

    def __post_init__(self) -> None:
        if not isinstance(self.users, Mapping) or not all(map(_is_pair, self.users.items())):
            raise ValueError('users must be a table from common names to users: users = {"common name" = "user"}')
        if not isinstance(self.strip_suffix, str):
            raise TypeError(f"strip_suffix is {self.strip_suffix!r}; expected a string, the suffix of the common names")
        if self.users and self.strip_suffix:
            raise ValueError("users and strip_suffix are mutually exclusive: set only one")


def _is_pair(pair: tuple[object, object]) -> bool:
    return all(isinstance(name, str) and name for name in pair)


def open_callers(options: AuthOptions) -> Callers:
    chosen = options.options if isinstance(options.options, CertificateOptions) else CertificateOptions()
    return CertificateCallers(chosen)


class CertificateCallers:
    def __init__(self, options: CertificateOptions) -> None:
        self._users = dict(options.users)
        self._suffix = options.strip_suffix

    def identify(self, caller: Caller) -> str | None:
        name = caller.common_name
        if not name or _GATEWAY in caller.metadata:
            return None
        if self._users:
            return self._users.get(name)
        if self._suffix and not name.endswith(self._suffix):
            return None
        return name.removesuffix(self._suffix) or None
