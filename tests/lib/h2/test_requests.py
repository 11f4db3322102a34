"""Request header blocks: correct for any decoder, and short if the same fields were sent before."""

from __future__ import annotations

import pytest
from hpack import Decoder
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.lib.h2.bench import FIELDS, PATH, Bench, RecordingStream
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from trimaran_h2 import frames as f
from trimaran_h2.requests import Metadata, RequestEncoder, timeout_field

NAMES = st.text("abcdefghijklmnopqrstuvwxyz0123456789-_.", min_size=1, max_size=12).filter(
    lambda name: (
        name not in ("connection", "upgrade", "te", "keep-alive", "user-agent") and not name.startswith("grpc-")
    )
)
VALUES = st.text(st.characters(min_codepoint=0x20, max_codepoint=0x7E), max_size=30).map(str.strip)
METADATA = st.lists(st.tuples(NAMES, VALUES), max_size=3).map(tuple)
#: The table's size goes up and down; some requests are repeated, some entries are larger than any table.
STEPS = st.lists(
    st.one_of(
        st.tuples(st.sampled_from(["/a.B/C", "/a.B/D", PATH]), METADATA),
        st.tuples(st.just(PATH), st.sampled_from([(), (("token", "t" * 60),), (("large", "v" * 5000),)])),
        st.integers(0, 8192),
    ),
    max_size=40,
)


def expected(path: str, metadata: Metadata) -> list[tuple[str, str]]:
    pseudo = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "host:2379")]
    return pseudo + [(name.decode(), value.decode()) for name, value in FIELDS] + list(metadata)


@settings(deadline=None)
@given(STEPS)
def test_any_sequence_of_requests_and_table_sizes_decodes_to_the_original_fields(
    steps: list[int | tuple[str, Metadata]],
) -> None:
    encoder, decoder = RequestEncoder("http", "host:2379", FIELDS), Decoder()
    for step in steps:
        if isinstance(step, int):
            encoder.resize(step)
            decoder.max_allowed_table_size = step
            continue
        path, metadata = step
        decoded = decoder.decode(encoder.encode(path, metadata))
        assert [(str(name), str(value)) for name, value in decoded] == expected(path, metadata)


def test_a_request_that_was_sent_before_costs_a_few_bytes() -> None:
    bench = Bench()
    sizes = []
    for _ in range(4):
        bench.open(b"request", metadata=(("token", "abcdefghijklmnop.12"),))
        sizes.append(len(bench.said()[0].payload))
    assert sizes[0] > 50
    assert sizes[1:] == [7, 7, 7]


def test_the_cache_is_cleared_when_the_table_changes() -> None:
    bench = Bench()
    seen = []
    for metadata in [(), (), (("a", "1"),), (), (("b", "x" * 4000),), (), (), ()]:
        bench.open(b"request", metadata=metadata)
        decoded = bench.decoder.decode(bench.said()[0].payload)
        seen.append([(str(name), str(value)) for name, value in decoded] == expected(PATH, metadata))
    assert all(seen)


def test_a_server_without_a_table_gets_literals() -> None:
    """RFC 7541 4.2, 6.3; RFC 9113 6.5.2."""
    bench = Bench()
    bench.open(b"request")
    bench.decoder.decode(bench.said()[0].payload)
    bench.say(settings_frame(header_table_size=0))
    bench.said()
    bench.decoder.max_allowed_table_size = 0
    for _ in range(3):
        bench.open(b"request")
        decoded = bench.decoder.decode(bench.said()[0].payload, raw=True)
        assert dict(decoded)[b":path"] == PATH.encode()


def test_a_timeout_does_not_affect_the_cache() -> None:
    bench = Bench()
    for timeout_s in (None, None, 5.0, 0.25):
        bench.open(b"request", timeout_s=timeout_s)
    blocks = [each.payload for each in bench.said() if each.kind == f.HEADERS]
    assert blocks[2].startswith(blocks[1])
    assert blocks[2].endswith(b"5000m")
    for block, timeout in zip(blocks, (None, None, "5000m", "250m"), strict=True):
        decoded = {str(name): str(value) for name, value in bench.decoder.decode(block)}
        assert decoded.get("grpc-timeout") == timeout


@pytest.mark.parametrize(
    ("timeout_s", "said"),
    [
        (0.0, b"1m"),
        (-3.0, b"1m"),
        (0.0001, b"1m"),
        (1.0, b"1000m"),
        (0.0015, b"2m"),
        (99_999.999, b"99999999m"),
        (100_000.0, b"100000S"),
        (1e9, b"16666667M"),
        (1e11, b"27777778H"),
        (1e15, b""),
        (float("inf"), b""),
    ],
)
def test_a_timeout_is_rounded_up_and_never_longer_than_eight_digits(timeout_s: float, said: bytes) -> None:
    """PROTOCOL-HTTP2.md, Timeout."""
    field = timeout_field(timeout_s)
    assert field.endswith(said)
    assert bool(field) == bool(said)
    if said:
        assert field.startswith(b"\x00\x0cgrpc-timeout")


@pytest.mark.parametrize(
    ("path", "metadata"),
    [
        ("no/slash", ()),
        ("/with space", ()),
        ("/ünicode/X", ()),
        (PATH, (("Upper", "x"),)),
        (PATH, (("", "x"),)),
        (PATH, ((":path", "/x"),)),
        (PATH, (("grpc-timeout", "1S"),)),
        (PATH, (("connection", "close"),)),
        (PATH, (("content-type", "text/html"),)),
        (PATH, (("a", "line\nfeed"),)),
        (PATH, (("a", " space"),)),
        (PATH, (("a", "ünicode"),)),
    ],
)
@pytest.mark.parametrize("waits", [False, True])
def test_invalid_headers_are_refused_without_side_effects(path: str, metadata: Metadata, waits: bool) -> None:
    bench = Bench()
    if waits:
        bench.say(settings_frame(max_concurrent_streams=0))
    bench.said()
    with pytest.raises(ValueError, match=r"path|metadata"):
        bench.client.open(RecordingStream(), path, metadata, None, b"x", end=True)
    assert bench.client.out == []
    assert not bench.client.busy
