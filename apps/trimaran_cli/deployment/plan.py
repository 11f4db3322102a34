"""The members of a new cluster: their names, addresses, folders and plugins. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final
from unicodedata import normalize

from trimaran.hooks.transport import TransportPlugin
from trimaran_support.sockets import address_of

CONFIG_FILE: Final = "member.toml"
PROFILE: Final = Path("client/env")
CA_FOLDER: Final = Path("ca")
#: Outside the CA's folder, which may be a temporary copy.
ISSUED_FILE: Final = Path("issued.pem")
#: Where 0.5 recorded them.
ISSUED_FOLDER: Final = CA_FOLDER / "issued"
#: Holds the folders of members that run on other machines, so that `cluster run` does not start them here.
HOSTS_FOLDER: Final = Path("hosts")
USERS_FOLDER: Final = Path("users")
#: Holds the folders of removed members and users, so that no command deletes data or a key.
REMOVED_FOLDER: Final = Path("removed")
#: Holds what a restore has prepared for other machines.
RESTORED_FOLDER: Final = Path("restored")
LOG_FILE: Final = "member.log"
LOOPBACK: Final = "127.0.0.1"
_LOCAL_MEMBERS: Final = 3
_MEMBERS_MAX: Final = 9
_LABEL: Final = re.compile("[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


@dataclass(frozen=True, slots=True)
class Member:
    name: str
    folder: Path
    host: str
    client_port: int
    is_tiebreaker: bool = False

    @property
    def peer_port(self) -> int:
        return self.client_port + 1

    @property
    def listen_host(self) -> str:
        """The listen address; 0.0.0.0 for any name but localhost, as hosts often resolve their own name to loopback."""
        try:
            return str(ip_address(self.host))
        except ValueError:
            return LOOPBACK if self.host == "localhost" else "0.0.0.0"  # noqa: S104 - both ports require a certificate


@dataclass(frozen=True)
class Composition:
    """A cluster's plugins. `settings` are extra lines for each member's file. `transport` is None over a shared log.

    `files` are the plugins and their input files for each member's folder, by name. `needs_backup_key`: a third party's
    wrapper may encrypt. `roles` are added to the policy.
    """

    backup_url: str | None
    transport: TransportPlugin | None
    settings: Mapping[str, Any]
    plugin_options: Mapping[str, Mapping[str, Any]]
    files: Mapping[str, str] = field(default_factory=dict)
    needs_backup_key: bool = False
    roles: Mapping[str, Any] = field(default_factory=dict)


def url(host: str, port: int, scheme: str = "https") -> str:
    return f"{scheme}://{address_of(host, port)}"


def plan_members(hosts: Sequence[str], port: int, tiebreaker: str | None = None) -> list[Member]:
    """Assign names, folders and ports. Without hosts, the members are local; those on one host get consecutive ports.

    Raises ValueError if `tiebreaker` is not the name of one of several members.
    """
    parent = HOSTS_FOLDER if hosts else Path()
    hosts = hosts or [LOOPBACK] * _LOCAL_MEMBERS
    names = [f"m{at + 1}" for at in range(len(hosts))]
    if tiebreaker is not None and (tiebreaker not in names or len(names) == 1):
        raise ValueError(f"--tiebreaker must name one of several members, and these are {', '.join(names)}")
    return [
        Member(name, parent / name, host, port + 2 * hosts[:at].count(host), name == tiebreaker)
        for at, (name, host) in enumerate(zip(names, hosts, strict=True))
    ]


def parse_hosts(text: str) -> list[str]:
    """Parse a comma-separated list of hosts. Raises ValueError."""
    hosts = [parse_host(each) for each in text.split(",")]
    if len(hosts) > _MEMBERS_MAX:
        raise ValueError(f"got {len(hosts)} hosts; list at most {_MEMBERS_MAX}")
    return hosts


def parse_name(text: str) -> str:
    """Check the name of a user or a member, which also names a folder. Raises ValueError."""
    if not re.fullmatch(r"\w[\w.@+-]*", text) or len(text.encode()) > 64:  # the limit of a certificate's common name
        raise ValueError(f"{text!r} is not a valid name: use up to 64 letters, digits and the characters _.@+-")
    return text


def require_distinct(name: str, others: Iterable[str]) -> None:
    """Raises ValueError if some file systems, such as that of macOS, would confuse it with another name."""
    for other in others:
        if other != name and normalize("NFD", other).casefold() == normalize("NFD", name).casefold():
            raise ValueError(f"{name} differs from {other} only in case or encoding: choose another name")


def parse_host(text: str) -> str:
    """Validate and normalize a DNS name or an IP address. Raises ValueError."""
    text = text.strip().lower()
    try:
        address = ip_address(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        labels = text.removesuffix(".").split(".")
        if len(text) > 253 or labels[-1].isdigit() or not all(map(_LABEL.fullmatch, labels)):
            raise ValueError(f"{text!r} is not a DNS name or an IP address; omit any scheme or port") from None
        return ".".join(labels)
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise ValueError(f"{text!r} is not an address that other machines can connect to")
    return str(address)
