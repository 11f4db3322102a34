"""The services of the etcd v3 API. Each module turns calls into proposals, reads and watches of one member."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from trimaran.api.call import Method
from trimaran.member.services import auth, cluster, kv, lease, maintenance, watch

if TYPE_CHECKING:
    from trimaran.member.member import Member
    from trimaran.member.store_port import StorePort


def all_methods(member: Member, port: StorePort) -> dict[str, Method]:
    """Every RPC that the kernel serves, by path."""
    table: dict[str, Method] = {}
    for service in (auth, cluster, kv, lease, watch):
        table.update(service.methods(member))
    table.update(maintenance.methods(member, port))
    return table


def served_paths(table: Mapping[str, Method]) -> frozenset[str]:
    """The paths that do more than return UNIMPLEMENTED. The reported API level is computed from them."""
    return frozenset(path for path, method in table.items() if method.served)
