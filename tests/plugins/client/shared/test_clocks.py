"""Real processes of a shared store, whose time of day is moved between them."""

import subprocess
import sys

import pytest

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.servers import child_environment, require_tool

pytestmark = pytest.mark.long

WRITE = """
for name, ttl_s in ("hour", 3600), ("week", 604800):
    store.put(f"k/expiring-{name}", b"", ttl_s=ttl_s)
    store.put(f"k/leased-{name}", b"", lease=store.lease_grant(ttl_s).id)
"""
LIST = "print(*[kv.key.decode() for kv in store.get_prefix('k/')])"


def script(folder, source, *, days_ahead=0, **variables):
    """Run it with the store open, and return the words that it prints."""
    program = f"import trimaran\nstore = trimaran.open_store_blocking('data')\n{source}\nstore.close()"
    clock = [require_tool("faketime"), "-m", "--exclude-monotonic", "-f", f"+{days_ahead}d"] if days_ahead else []
    environment = {**child_environment(), **variables}
    return subprocess.check_output(
        [*clock, sys.executable, "-c", program], cwd=folder, env=environment, text=True
    ).split()


@pytest.mark.parametrize("release", [None, "2e27791"])
def test_time_between_scripts_counts_also_for_the_leases_of_an_earlier_release(tmp_path, release):
    build = {"PYTHONPATH": package_path(released_build(tmp_path / "release", release))} if release else {}
    script(tmp_path, WRITE, **build)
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
