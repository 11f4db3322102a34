"""A real etcd server with data of every kind, its database in files, and what a client sees of it."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.servers import ETCDCTL_ENV, Server, etcd, require_tool, running

ROOT = ("--user", "root:secret")


@dataclass(frozen=True)
class EtcdFiles:
    """`snapshot` ends with its SHA-256, `database` is the file as etcd keeps it. `seen` is the result of `observe`."""

    snapshot: Path
    database: Path
    seen: dict[str, Any]


def etcdctl(url: str, *arguments: str, stdin: str = "") -> str:
    command = [require_tool("etcdctl"), "--endpoints", url, *arguments]
    environment = os.environ | ETCDCTL_ENV
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60, env=environment)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def fill(url: str) -> None:
    """Keys with many versions, enough for a tree of pages; large values, deletes, leases, a compaction, users."""
    lease = etcdctl(url, "lease", "grant", "3600").split()[1]
    for start in range(0, 3000, 100):
        puts = "".join(f"put key/{n % 700:04d} value-{n}\n" for n in range(start, start + 100))
        etcdctl(url, "txn", stdin=f"\n{puts}\n\n")
    etcdctl(url, "put", "large", "x" * 20_000)
    etcdctl(url, "put", "held", "by the lease", "--lease", lease)
    etcdctl(url, "put", "once", "held", "--lease", lease)
    etcdctl(url, "put", "once", "free")
    etcdctl(url, "put", "empty", "")
    etcdctl(url, "put", "gone", "soon")
    etcdctl(url, "del", "gone")
    etcdctl(url, "compact", "20", "--physical")
    etcdctl(url, "del", "key/01", "--prefix")
    etcdctl(url, "put", "key/0150", "again")
    for words in ("role add reader", "role grant-permission reader read key/ key0", "user add root:secret"):
        etcdctl(url, *words.split())
    for words in ("user add ann:secret", "user grant-role ann reader", "user grant-role root root", "auth enable"):
        etcdctl(url, *words.split())


def observe(url: str) -> dict[str, Any]:
    """What a client can see, and what must be the same after a snapshot and a restore."""

    def ask(*arguments: str, user: tuple[str, str] = ROOT) -> Any:
        response = json.loads(etcdctl(url, *user, *arguments, "-w", "json"))
        for noise in ("cluster_id", "member_id", "raft_term"):
            (response[0]["HashKV"] if isinstance(response, list) else response).get("header", {}).pop(noise, None)
        return response

    now = ask("get", "", "--prefix")
    revision = now["header"]["revision"]
    # etcd lists leases by remaining time. A restore rounds that to whole seconds, so the order may change.
    leases = sorted(lease["id"] for lease in ask("lease", "list")["leases"])
    held = [ask("lease", "timetolive", f"{lease:x}", "--keys") for lease in leases]
    return {
        "now": now,
        "earlier": [ask("get", "key/", "--prefix", "--rev", str(past)) for past in (20, 24, revision - 2)],
        "hash": ask("endpoint", "hashkv")[0]["HashKV"],
        "leases": [(lease["id"], lease["granted-ttl"], lease["keys"]) for lease in held],
        "users": ask("user", "list")["users"],
        "roles": ask("role", "get", "reader")["perm"],
        "ann": ask("get", "key/", "--prefix", "--keys-only", user=("--user", "ann:secret")),
    }


def save_etcd_files(folder: Path) -> EtcdFiles:
    with running(etcd(folder / "etcd", "--bcrypt-cost=4")) as server:
        fill(server.url)
        snapshot = folder / "etcd.snapshot"
        etcdctl(server.url, *ROOT, "snapshot", "save", str(snapshot))
        seen = observe(server.url)
    return EtcdFiles(snapshot, folder / "etcd" / "data" / "member" / "snap" / "db", seen)


def etcdctl_status(file: Path) -> dict[str, int]:
    found: dict[str, int] = json.loads(etcdctl("", "snapshot", "status", str(file), "-w", "json"))
    return found


__all__ = ["EtcdFiles", "Server", "etcdctl", "etcdctl_status", "observe", "save_etcd_files"]
