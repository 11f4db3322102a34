"""Writes keys that expire, on leases that many of them share."""

from __future__ import annotations

from collections.abc import Callable

from trimaran.api.errors import LeaseNotFound
from trimaran_client.blocking.adapters import inner_of, portal_of
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.waiting import call_in
from trimaran_client.queues.enqueuing import producer_of


def write_expiring(store: BlockingClient, lasting_s: int, write: Callable[[int], object], keys: int = 1) -> None:
    """Call `write` with a lease for that many keys, which lasts at least `lasting_s`."""
    client = inner_of(store)
    leases = producer_of(client).leases
    if lease_id := leases.usable(lasting_s, keys):
        try:
            write(lease_id)
        except LeaseNotFound:
            leases.forget()
        else:
            return
    write(call_in(portal_of(store), leases.grant, client.backend, lasting_s, keys))
