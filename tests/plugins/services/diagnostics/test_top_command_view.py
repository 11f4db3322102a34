"""What `trimaran top` and `trimaran list` print for given responses."""

import json
from types import SimpleNamespace

import pytest
from rich.cells import cell_len

from tests.apps.cli.ctl import trimaran
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_cli.ctl.top_view import TABLES, Report, Screen, View
from trimaran_client.remote.backend import RemoteBackend

HOSTILE = "\x1b[2J\x9b\u202e\n"
MEMBERS = [pb.AskedMember(ID=1, name="m1"), pb.AskedMember(ID=2**64 - 1, name="m2", error="no response")]
RANGE = {"rpc": "/etcdserverpb.KV/Range", "key": b"/pods/", "range_end": b"/pods0"}


def busy(others=0):
    """Each table has a culprit after `others` rows that lead by no measure."""
    crowd = [
        pb.TopRow(name=b"other%d" % n, requests=1, work_microseconds=1, plugin_microseconds=1, leases=1)
        for n in range(others)
    ]
    return pb.TopResponse(
        members=MEMBERS,
        milliseconds=2000,
        total=pb.TopRow(requests=1006, work_microseconds=900_000, sent_bytes=24_000_000, watches=1, leases=5000),
        clients=[
            *crowd,
            pb.TopRow(
                name=b"10.0.0.1:5000",
                user="lister",
                requests=6,
                work_microseconds=800_000,
                sent_bytes=24_000_000,
                **RANGE,
            ),
            pb.TopRow(name=b"10.0.0.2:5000", leases=5000),
            pb.TopRow(is_rest=True, requests=1000, work_microseconds=900_000),
        ],
        keys=[*crowd, pb.TopRow(name=b"/hot", requests=1000, rpc="/etcdserverpb.KV/Put", address="10.0.0.3:5000")],
        plugins=[*crowd, pb.TopRow(name=b"webhook", requests=10, plugin_microseconds=500_000)],
        lagging=[pb.WatchInfo(member_id=1, address="10.0.0.4:5000", key=b"/w", lag=1234, is_blocked=True)]
        * (1 + others),
    )


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Runs a command whose calls get the given responses or errors."""

    def run_with(responses, *words):
        async def call(self, path, request, *, endpoint=None):
            response = responses.pop(0)
            if isinstance(response, Exception):
                raise response
            return response.SerializeToString()

        monkeypatch.setattr(RemoteBackend, "call", call)
        return trimaran(SimpleNamespace(url=f"unix://{tmp_path}/unused"), *words)

    return run_with


def squeezed(lines):
    return [" ".join(line.split()) for line in lines]


def test_overview_names_each_culprit_with_rates(run):
    lines = squeezed(run([busy()], "top", "--once").out.splitlines())
    assert lines[0].endswith("1 of 2 members, 2.0s window. Open: watches 1, leases 5,000")
    assert lines[1:] == [
        "Per second: requests 503, errors 0, events 0, work 450ms, in 0 B, out 12 MB",
        "Member m2 did not report: no response",
        "",
        "CLIENTS BY WORK REQ/S WORK/S OUT/S IN/S TIME/S ERR/S EVENTS/S WATCHES LEASES EXAMPLE",
        "10.0.0.1:5000 (lister) 3.0 400ms 12 MB 0 B 0ms 0 0 0 0 Range prefix /pods/",
        "",
        "KEYS BY REQUESTS REQ/S WORK/S OUT/S IN/S TIME/S ERR/S EVENTS/S WATCHES LEASES EXAMPLE",
        "/hot 500 0ms 0 B 0 B 0ms 0 0 0 0 Put by 10.0.0.3:5000",
        "",
        "CLIENTS BY LEASES LEASES REQ/S",
        "10.0.0.2:5000 5,000 0",
        "",
        "WATCHES BY LAG MEMBER LAG STATE EVENTS KEYS",
        "10.0.0.4:5000 m1 1,234 not reading 0 /w",
        "",
        "PLUGINS BY TIME REQ/S TIME/S AVERAGE",
        "webhook 5.0 250ms 50ms",
    ]


def test_empty_sections_are_left_out(run):
    idle = pb.TopResponse(members=MEMBERS[:1], milliseconds=2000, lagging=[pb.WatchInfo(key=b"current")])
    assert run([idle], "top", "--once").out.splitlines()[2:] == ["", "No activity."]


def test_overview_fits_a_small_terminal_and_keeps_each_culprit():
    response = busy(others=20)
    response.keys[0].name = ("鍵" * 80).encode()
    response.keys[0].requests = 2
    lines = Report(SimpleNamespace(hex=False), response).lines(View(None, "work", 5), "12:00:00", Screen(80, 23))
    assert len(lines) <= 23
    assert max(map(cell_len, lines)) <= 80
    for culprit in (
        "10.0.0.1:5000 (lister)",
        "Range prefix /pods/",
        "/hot",
        "10.0.0.2:5000",
        "not reading",
        "webhook",
        "鍵",
    ):
        assert culprit in "\n".join(lines)


def test_host_is_named_if_its_load_is_spread_over_connections(run):
    clients = [pb.TopRow(name=b"10.0.0.1:%d" % port, work_microseconds=10, leases=1) for port in range(3)]
    response = pb.TopResponse(clients=clients, hosts=[pb.TopRow(name=b"10.0.0.1", work_microseconds=30, leases=3)])
    shown = run([response], "top", "--once").out
    assert "HOSTS BY WORK" in shown
    assert "HOSTS BY LEASES" in shown


def test_one_table_is_sorted_and_limited_with_the_rest_last(run):
    def names(*flags):
        return [line.split()[0] for line in run([busy()], "top", "--once", *flags).out.splitlines()[5:]]

    assert names("--by", "client") == ["10.0.0.1:5000", "10.0.0.2:5000", "(others)"]
    assert names("--sort", "leases", "--limit", "1") == ["10.0.0.2:5000"]


def test_json_has_every_table_and_field(run):
    document = json.loads(run([busy()], "top", "--once", "--by", "key", "-w", "json").out)
    assert list(document) == ["milliseconds", "members", "total", *TABLES.values(), "lagging"]
    assert document["members"][1] == {"id": "ffffffffffffffff", "name": "m2", "error": "no response"}
    first = document["clients"][0]
    assert list(first) == [field.name for field in pb.TopRow.DESCRIPTOR.fields]
    assert (first["name"], first["sent_bytes"], first["errors"], first["key"]) == (
        "10.0.0.1:5000",
        24_000_000,
        0,
        "/pods/",
    )
    assert (document["lagging"][0]["member"], document["lagging"][0]["is_blocked"]) == ("m1", True)


@pytest.mark.parametrize("form", ["simple", "json"])
@pytest.mark.parametrize(
    "words",
    ["top --once", *(f"top --once --by {by}" for by in TABLES), "list connections", "list watches", "list leases"],
)
def test_text_from_clients_cannot_control_the_terminal(run, words, form):
    key = HOSTILE.encode() + b"\xff"
    client = {"address": HOSTILE, "user": HOSTILE}
    members = [pb.AskedMember(ID=1, name=HOSTILE, error=HOSTILE)]
    row = pb.TopRow(
        name=key,
        requests=1,
        work_microseconds=1,
        plugin_microseconds=1,
        leases=1,
        rpc=HOSTILE,
        key=key,
        range_end=key,
        **client,
    )
    watch = pb.WatchInfo(member_id=1, key=key, lag=1, **client)
    response = {
        "list connections": pb.ConnectionsResponse(
            members=members, connections=[pb.ConnectionInfo(member_id=1, protocol=HOSTILE, **client)]
        ),
        "list watches": pb.WatchesResponse(members=members, watches=[watch]),
        "list leases": pb.LeasesResponse(members=members, leases=[pb.LeaseInfo(member_id=1, keys=[key], **client)]),
    }.get(words, pb.TopResponse(members=members, lagging=[watch], **{name: [row] for name in TABLES.values()}))
    done = run([response], *words.split(), "-w", form)
    assert r"x1b[2J" in done.out
    assert (done.out + done.err).replace("\n", "").isprintable()


def test_live_view_continues_after_a_temporary_error_but_not_after_a_denial(run):
    done = run(
        [busy(), errors.Stopped(), busy(), errors.PermissionDenied()], "top", "--interval", "100ms", "-w", "json"
    )
    assert [json.loads(line)["milliseconds"] for line in done.out.splitlines()] == [2000, 2000]
    assert (done.code, done.err.count("Retrying"), "needs admin permission" in done.err) == (1, 1, True)


def test_list_reports_omitted_rows_and_members(run):
    leases = [
        pb.LeaseInfo(
            ID=255,
            granted_ttl=60,
            ttl=41,
            key_count=5,
            keys=[b"a", b"b", b"c", b"d"],
            member_id=1,
            address="10.0.0.1:5000",
            user="alice",
            is_renewed=True,
            idle_milliseconds=19_200,
        ),
        pb.LeaseInfo(ID=256, granted_ttl=10, ttl=-1),
    ]
    done = run([pb.LeasesResponse(members=MEMBERS, count=1200, leases=leases)], "list", "leases")
    assert squeezed(done.out.splitlines()[1:]) == [
        "00000000000000ff 60s 41s 10.0.0.1:5000 (alice) m1 renewed 19s ago a, b, c and 2 more",
        "0000000000000100 10s ? (unknown) - - -",
    ]
    assert done.err.splitlines() == [
        "Member m2 did not report: no response",
        "Showing 2 of 1,200 leases: raise --limit, or narrow the selection.",
    ]


@pytest.mark.parametrize(
    "words",
    [
        "top --interval 6s",
        "top --interval 0s",
        "top clients",
        "list connections x",
        "list leases a b",
        "list watches --prefix",
    ],
)
def test_invalid_arguments_are_refused_before_any_call(run, words):
    assert run([], *words.split()).code == 128
