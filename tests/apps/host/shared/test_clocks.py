"""Real processes of a shared store, whose time of day is moved between them."""

import pytest

import trimaran
from tests.apps.host.shared.hosts import script

pytestmark = pytest.mark.long

WRITE = """
for name, ttl_s in ("hour", 3600), ("week", 604800):
    store.put(f"k/expiring-{name}", b"", ttl_s=ttl_s)
    store.put(f"k/leased-{name}", b"", lease=store.lease_grant(ttl_s).id)
"""
LIST = "print(*[kv.key.decode() for kv in store.get_prefix('k/')])"


def test_time_between_scripts_counts(tmp_path):
    script(tmp_path, WRITE)
    assert script(tmp_path, LIST, days_ahead=1) == ["k/expiring-week", "k/leased-week"]
    assert script(tmp_path, LIST, days_ahead=8) == []


def test_clock_jump_between_two_hosts_does_not_end_the_lock_of_a_running_client(tmp_path):
    with (
        trimaran.open_store_blocking(tmp_path / "data") as store,
        trimaran.connect_blocking(str(tmp_path / "data")) as guest,
    ):
        guest.put("k/lock", b"", lease=guest.lease_grant(3600).id)
        store.close()
        assert script(tmp_path, LIST, days_ahead=1) == ["k/lock"]
    assert script(tmp_path, LIST, days_ahead=2) == []
