"""Real processes of a shared store, whose time of day is moved between them."""

import os
import subprocess
import sys

import pytest

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.servers import child_environment

pytestmark = pytest.mark.long

WRITE = """
for name, ttl_s in ("hour", 3600), ("week", 604800):
    store.put(f"k/expiring-{name}", b"", ttl_s=ttl_s)
    store.put(f"k/leased-{name}", b"", lease=store.lease_grant(ttl_s).id)
"""
LIST = "print(*[kv.key.decode() for kv in store.get_prefix('k/')])"


def script(folder, source, *, days_ahead=0, release=None):
    """Run it with the store open, and return the words that it prints. The host inherits its clock."""
    clock, environment = folder / f"clock{days_ahead}", child_environment()
    clock.mkdir()
    (clock / "sitecustomize.py").write_text(
        f"import time\ntime.time = lambda: time.time_ns() / 1e9 + {days_ahead} * 86400"
    )
    build = package_path(released_build(folder / "release", release)) if release else environment["PYTHONPATH"]
    environment["PYTHONPATH"] = f"{clock}{os.pathsep}{build}"
    program = f"import trimaran\nstore = trimaran.open_store_blocking('data')\n{source}\nstore.close()"
    return subprocess.check_output([sys.executable, "-c", program], cwd=folder, env=environment, text=True).split()


@pytest.mark.parametrize("release", [None, "2e27791"])
def test_time_between_scripts_counts_also_for_the_leases_of_an_earlier_release(tmp_path, release):
    script(tmp_path, WRITE, release=release)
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
