"""`trimaran usage`, against etcd and trimaran."""

import json

import pytest

from tests.apps.cli.ctl import trimaran
from tests.servers import ETCD, etcd, running
from tests.servers import trimaran as trimaran_server
from trimaran import connect_blocking
from trimaran_cli.ctl.usage import group_of


@pytest.fixture(params=[ETCD, "trimaran"])
def server(request, tmp_path):
    with running((etcd if request.param == "etcd" else trimaran_server)(tmp_path / "server")) as started:
        yield started


def usage(server, *words):
    """{prefix: (keys, live bytes, history bytes)}, in the order of the output."""
    done = trimaran(server, "usage", "-w", "json", *words)
    assert done.code == 0, done.err
    found = json.loads(done.out)
    rows = {each.pop("prefix"): each for each in found["prefixes"]} | {
        name: found[name] for name in ("others", "total")
    }
    return {name: tuple(each.values()) for name, each in rows.items()}


def test_usage_counts_live_keys_and_what_a_compaction_would_remove(server):
    assert usage(server) == {"others": (0, 0, 0), "total": (0, 0, 0)}
    with connect_blocking([server.url]) as client:
        for n in range(100):  # several pages
            client.put(f"/app/pods/{n:02}", bytes(88))
        first = client.put("/app/leases/a", bytes(9987)).revision
        for _ in range(3):
            client.put("/app/leases/a", bytes(9987))
        client.put("jobs/1", bytes(44))
        client.delete("jobs/1")
        last = client.put("flat", b"").revision
        assert list(usage(server).items()) == [
            ("/app/leases/", (1, 10_000, 30_000)),
            ("/app/pods/", (100, 10_000, 0)),
            ("jobs/", (0, 0, 56)),
            ("", (1, 4, 0)),
            ("others", (0, 0, 0)),
            ("total", (102, 20_004, 30_056)),
        ]
        assert usage(server, "--depth", "1", "--limit", "1") == {
            "/app/": (101, 20_000, 30_000),
            "others": (1, 4, 56),
            "total": (102, 20_004, 30_056),
        }
        assert usage(server, "/app/p")["total"] == (100, 10_000, 0)
        assert "\\x6a\\x6f\\x62\\x73\\x2f" in usage(server, "--hex")
        assert usage(server, "--no-history")["total"] == (102, 20_004, None)
        assert trimaran(server, "usage", "--limit", "2").out.splitlines() == [
            "      KEYS      LIVE   HISTORY  PREFIX",
            "         1     10 kB     30 kB  /app/leases/",
            "       100     10 kB       0 B  /app/pods/",
            "         1       4 B      56 B  (2 more)",
            "       102     20 kB     30 kB  (total)",
        ]
        client.compact(first + 1)
        assert usage(server)["/app/leases/"] == (1, 10_000, 20_000)
        client.compact(last)
        assert usage(server)["total"] == (102, 20_004, 0)
        client.put(b"\x1b[2J\xff/k", b"")
    assert '"\\x1b[2J\\xff/"' in trimaran(server, "usage", "-w", "table").out


def test_denied_history_suggests_no_history(server):
    with connect_blocking([server.url]) as client:
        client.put("team/a", b"1")
        client.put("team/a", b"2")
    for line in (
        "user add root:secret",
        "user grant-role root root",
        "role add team",
        "role grant-permission team read team/ --prefix",
        "user add alice:secret",
        "user grant-role alice team",
        "auth enable",
    ):
        assert trimaran(server, *line.split()).code == 0
    denied = trimaran(server, "usage", "team/", "--user", "alice:secret")
    assert (denied.code, "add --no-history" in denied.err) == (1, True)
    assert usage(server, "team/", "--user", "alice:secret", "--no-history")["team/"] == (1, 7, None)


@pytest.mark.parametrize(
    ("key", "prefix", "separator", "depth", "group"),
    [
        (b"/registry/pods/ns/pod", b"", b"/", 2, b"/registry/pods/"),
        (b"/registry/pods/ns/pod", b"/registry/pods", b"/", 1, b"/registry/pods/ns/"),
        (b"/registry/pods/ns/pod", b"/registry/pods/", b"/", 9, b"/registry/pods/ns/"),
        (b"user::1::name", b"", b"::", 1, b"user::"),
        (b"a/b", b"", b"/", 0, b""),
    ],
)
def test_keys_are_grouped_by_path_elements_after_the_prefix(key, prefix, separator, depth, group):
    assert group_of(key, prefix, separator, depth) == group
