# ruff: noqa: T201 - progress output helps to locate a failure
"""etcd3gw, OpenStack's client of the gateway: run as `with_etcd3gw.py PORT`, in its own environment."""

from __future__ import annotations

import sys
import threading

from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception

client = Etcd3Client(host="127.0.0.1", port=int(sys.argv[1]), timeout=10)


def keys_and_values() -> None:
    assert client.api_path == "/v3/" or client.get_url("x").endswith("/v3/x")
    assert client.status()["version"]
    assert client.members()[0]["clientURLs"]
    assert client.put("gw/a", "1")
    assert client.put("gw/b", b"\xff\x00")
    assert client.get("gw/a") == [b"1"]
    assert client.get("gw/nosuch") == []
    found = client.get_prefix("gw/", sort_order="descend", sort_target="key")
    assert [(value, kv["key"]) for value, kv in found] == [(b"\xff\x00", b"gw/b"), (b"1", b"gw/a")]
    assert len(client.get_all()) >= 2
    assert client.replace("gw/a", "1", "2")
    assert not client.replace("gw/a", "1", "3")
    assert client.create("gw/c", "new")
    assert not client.create("gw/c", "newer")
    assert client.delete("gw/c")
    assert not client.delete("gw/c")
    assert client.delete_prefix("gw/")


def transactions() -> None:
    result = client.transaction(
        {
            "compare": [{"key": "Z3cvdA==", "result": "EQUAL", "target": "VERSION", "version": 0}],
            "success": [{"request_put": {"key": "Z3cvdA==", "value": "MQ=="}}],
            "failure": [{"request_range": {"key": "Z3cvdA=="}}],
        }
    )
    assert result["succeeded"]


def leases() -> None:
    lease = client.lease(ttl=60)
    assert client.put("gw/leased", "x", lease)
    assert lease.ttl() in (59, 60)
    assert lease.keys() == [b"gw/leased"]
    assert lease.refresh() == 60
    assert lease.revoke()
    assert client.get("gw/leased") == []
    assert lease.refresh() == -1


def locks() -> None:
    with client.lock("gw-lock", ttl=20) as lock:
        assert lock.is_acquired()
        assert not client.lock("gw-lock", ttl=20).acquire()
    assert client.lock("gw-lock", ttl=20).acquire()


def watches() -> None:
    events, cancel = client.watch("gw/w")
    put = threading.Thread(target=client.put, args=("gw/w", "seen"))
    put.start()
    event = next(events)
    assert event["kv"]["key"] == b"gw/w"
    assert event["kv"]["value"] == b"seen"
    put.join()
    cancel()


def errors() -> None:
    try:
        client.put("", "x")
    except Etcd3Exception as error:
        assert "key is not provided" in str(error.detail_text)
    else:
        raise AssertionError("no error")


for part in (keys_and_values, transactions, leases, locks, watches, errors):
    part()
    print(part.__name__)
