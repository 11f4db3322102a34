"""The sample of a closed shared store, with its run directory's `terms`, an audit log, and leases of an hour and a week.

A release runs this module to write it.
"""

import json
import sys
import time
from pathlib import Path

import trimaran

SAMPLE = "closed"
TTLS_S = {"hour": 3600, "week": 7 * 24 * 3600}


def write(folder):
    folder.mkdir()
    with trimaran.open_store_blocking(folder / "data", audit_log=str(folder / "audit.log")) as store:
        store.auth.user_add("alice", "pässword")
        for value in (b"old", b"new"):
            store.put("kept", value)
        for name, ttl_s in TTLS_S.items():
            store.put(f"k/expiring-{name}", b"", ttl_s=ttl_s)
            store.put(f"k/leased-{name}", b"", lease=store.lease_grant(ttl_s).id)
    (folder / "expected.json").write_text(json.dumps({"closed_at": time.time()}))


if __name__ == "__main__":
    write(Path(sys.argv[1]))
