"""The hosts, and so the members, for which a certificate is valid.

Pure; uses the result of `ssl.SSLSocket.getpeercert` for a verified certificate. Only subject alternative names count;
the common name is only used for `--peer-cert-allowed-cn`.
Source: RFC 9525, 6.3 (a wildcard is the whole leftmost label); etcd client/pkg/transport/listener_tls.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, NamedTuple

from trimaran.hooks.auth import CertificateName
from trimaran.hooks.transport import KnownPeer, TransportError
from trimaran_support.sockets import host_and_port

Address = IPv4Address | IPv6Address


class Names(NamedTuple):
    """The names in one certificate; DNS names in lower case."""

    common_name: str
    hosts: frozenset[str]
    addresses: frozenset[Address]

    def cover(self, host: str) -> bool:
        """Whether the host of a peer URL is one of these names."""
        address = address_in(host)
        if address is not None:
            return address in self.addresses
        wanted = host.lower().rstrip(".")
        _, _, parent = wanted.partition(".")
        return wanted in self.hosts or (bool(parent) and f"*.{parent}" in self.hosts)

    def members(self, known: Iterable[KnownPeer]) -> frozenset[int]:
        """The members with a URL whose host is one of these names."""
        return frozenset(member for member, url in known if self.cover(_host(url)))

    def __str__(self) -> str:
        return ", ".join([*sorted(self.hosts), *sorted(map(str, self.addresses))]) or "no names"


def names_of(certificate: Mapping[str, Any]) -> Names:
    hosts: set[str] = set()
    addresses: set[Address] = set()
    for kind, value in certificate.get("subjectAltName", ()):
        if kind == "DNS":
            hosts.add(value.lower().rstrip("."))
        elif kind == "IP Address":
            address = address_in(value.strip())
            if address is not None:
                addresses.add(address)
    return Names(_common_name(certificate), frozenset(hosts), frozenset(addresses))


def subject_of(certificate: Mapping[str, Any]) -> CertificateName:
    """The subject of a client's certificate, as auth plugins get it."""
    return CertificateName(
        _common_name(certificate),
        _attributes(certificate, "organizationName"),
        _attributes(certificate, "organizationalUnitName"),
    )


def address_in(host: str) -> Address | None:
    """The host as an IP address; None for a name. IPv4 addresses may have the IPv6 prefix that dual-stack listeners
    add.
    """
    try:
        address = ip_address(host)
    except ValueError:
        return None
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def _common_name(certificate: Mapping[str, Any]) -> str:
    """The last one, as in Go: a subject runs from general to specific, as in DC=org, CN=Users, CN=alice."""
    return next(reversed(_attributes(certificate, "commonName")), "")


def _attributes(certificate: Mapping[str, Any], wanted: str) -> list[str]:
    return [str(value) for group in certificate.get("subject", ()) for name, value in group if name == wanted]


def _host(url: str) -> str:
    try:
        return host_and_port(url)[0]
    except TransportError:
        # A URL of another transport, or an invalid one: no certificate can prove it.
        return ""
