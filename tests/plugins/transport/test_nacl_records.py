"""Records: unchanged ones are decrypted, all others end the link; both sides change their keys at the same limits."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.plugins.transport import second_noise
from tests.plugins.transport.links import UNHURRIED
from trimaran_nacl.noise import CipherState, NoiseError
from trimaran_nacl.records import BODY_BYTES_MAX, LIMITS, RECORD_BYTES_MAX, Opener, RecordKind, RecordLimits, Sealer

KEY = b"k" * 32
HEADER_BYTES = 2


def pair(limits: RecordLimits = LIMITS, *, expects_hello: bool = False) -> tuple[Sealer, Opener]:
    sealer = Sealer(CipherState(KEY), 0.0, limits)
    return sealer, Opener(CipherState(KEY), expects_hello=expects_hello, limits=limits)


def opener() -> Opener:
    return pair()[1]


def split(stream: bytes) -> list[bytes]:
    """Split the stream into records, each with its length."""
    records = []
    while stream:
        end = HEADER_BYTES + int.from_bytes(stream[:HEADER_BYTES], "big")
        records.append(stream[:end])
        stream = stream[end:]
    return records


@UNHURRIED
@given(st.lists(st.binary(max_size=300), max_size=20), st.integers(1, 50))
def test_sealed_data_is_decrypted_however_it_is_split(pieces: list[bytes], step: int) -> None:
    sealer, opener = pair()
    stream = b"".join(sealer.seal(piece, 0.0) for piece in pieces)
    out = b"".join(opener.open(stream[at : at + step]) for at in range(0, len(stream), step))
    assert out == b"".join(pieces)
    assert opener.is_between_records


@pytest.mark.parametrize("size", [0, 1, BODY_BYTES_MAX - 1, BODY_BYTES_MAX, BODY_BYTES_MAX + 1, 1_000_000])
def test_data_takes_as_few_records_as_it_can(size: int) -> None:
    sealer, opener = pair()
    stream = sealer.seal(bytes(size), 0.0)
    records = split(stream)
    assert len(records) == -(-size // BODY_BYTES_MAX)
    assert all(len(record) <= HEADER_BYTES + RECORD_BYTES_MAX for record in records)
    assert opener.open(stream) == bytes(size)


def test_a_second_implementation_writes_the_same_records() -> None:
    sealer, _ = pair(RecordLimits(records=5))
    stream = sealer.mark(RecordKind.HELLO) + b"".join(sealer.seal(body, 0.0) for body in (b"a", b"bb", b"ccc"))
    stream += sealer.mark(RecordKind.CLOSE)
    expected = [
        (RecordKind.HELLO, b""),
        (RecordKind.DATA, b"a"),
        (RecordKind.DATA, b"bb"),
        (RecordKind.REKEY, b""),
        (RecordKind.DATA, b"ccc"),
    ]
    assert split(stream) == list(second_noise.records(KEY, [*expected, (RecordKind.CLOSE, b"")]))


# --- the limits of a key


def test_keys_change_at_the_limit_of_records_and_messages_cross_it() -> None:
    limits = RecordLimits(records=7)
    sealer, opener = pair(limits)
    for number in range(200):
        assert opener.open(sealer.seal(b"%d" % number, 0.0)) == b"%d" % number
        assert sealer._records < limits.records
    assert sealer._cipher.key == opener._cipher.key != KEY
    assert sealer._cipher.nonce == 200 + 39, "every fifth record was followed by one that announces a key"


def test_keys_change_at_the_limit_of_bytes_in_the_middle_of_one_send() -> None:
    limits = RecordLimits(size_bytes=100_000)
    sealer, opener = pair(limits)
    data = bytes(range(256)) * 4000
    stream = sealer.seal(data, 0.0)
    assert opener.open(stream) == data
    assert len(split(stream)) == 16 + 15
    assert sealer._cipher.key == opener._cipher.key != KEY


def test_keys_change_at_their_age_with_the_next_data() -> None:
    sealer, opener = pair()
    assert opener.open(sealer.seal(b"young", 3599.9)) == b"young"
    assert sealer._cipher.key == KEY
    assert opener.open(sealer.seal(b"old", 3600.0)) == b"old"
    assert sealer._cipher.key == opener._cipher.key == second_noise.next_key(KEY)
    assert opener.open(sealer.seal(b"young again", 7199.9)) == b"young again"
    assert sealer._cipher.key == second_noise.next_key(KEY)


def test_a_close_still_fits_under_an_exhausted_key() -> None:
    for limits in (RecordLimits(records=4), RecordLimits(size_bytes=53)):
        sealer, opener = pair(limits)
        opener.open(sealer.seal(b"x", 0.0) + sealer.seal(b"y", 0.0) + sealer.mark(RecordKind.CLOSE))
        assert opener.closed


@pytest.mark.parametrize("limits", [RecordLimits(records=10), RecordLimits(size_bytes=200)], ids=["records", "bytes"])
def test_a_sender_that_keeps_its_key_too_long_is_disconnected(limits: RecordLimits) -> None:
    careless = Sealer(CipherState(KEY), 0.0)
    opener = Opener(CipherState(KEY), expects_hello=False, limits=limits)
    stream = b"".join(careless.seal(b"x" * 10, 0.0) for _ in range(100))
    with pytest.raises(NoiseError, match="used beyond its limits"):
        opener.open(stream)


def test_the_limits_match_the_documentation() -> None:
    assert RecordLimits(1 << 20, 1 << 30, 3600.0) == LIMITS


# --- changed records


def test_an_altered_bit_anywhere_in_a_record_ends_the_stream() -> None:
    sealer, _ = pair()
    stream = sealer.seal(b"some data", 0.0) + sealer.seal(b"more", 0.0)
    for bit in range(len(stream) * 8):
        altered = bytearray(stream)
        altered[bit // 8] ^= 1 << bit % 8
        victim = opener()
        out = b""
        try:
            out = victim.open(bytes(altered))
        except NoiseError:
            continue
        # The change made the length larger: the record stays incomplete, as if the connection broke.
        assert not victim.is_between_records
        assert b"some datamore".startswith(out)
        assert out != b"some datamore"


def test_reordered_repeated_or_dropped_records_end_the_stream() -> None:
    sealer, _ = pair()
    one, two, three = (sealer.seal(body, 0.0) for body in (b"1", b"2", b"3"))
    for stream in (two, one + one, one + three, two + one, one + two + one):
        with pytest.raises(NoiseError, match="authentication failed"):
            opener().open(stream)


def test_a_record_of_the_other_direction_does_not_decrypt() -> None:
    """Reflected records are refused, because each direction has its own key."""
    _, _, there, back, _ = second_noise.handshake(b"", b"1" * 32, b"2" * 32, b"3" * 32, b"4" * 32)
    sealer = Sealer(CipherState(there), 0.0)
    with pytest.raises(NoiseError):
        Opener(CipherState(back), expects_hello=False).open(sealer.seal(b"mine", 0.0))


@pytest.mark.parametrize("size", range(17))
def test_an_undersized_record_is_refused_at_its_length(size: int) -> None:
    with pytest.raises(NoiseError, match="below the minimum of 17"):
        opener().open(size.to_bytes(2, "big"))


@pytest.mark.parametrize(
    "plaintext",
    [
        bytes([RecordKind.REKEY]) + b"x",
        bytes([RecordKind.CLOSE]) + b"x",
        bytes([RecordKind.HELLO]),
        b"\x04",
        b"\xff" + b"x" * 10,
    ],
)
def test_malformed_records_are_refused(plaintext: bytes) -> None:
    ciphertext = second_noise.encrypt(KEY, 0, plaintext)
    with pytest.raises(NoiseError, match=r"unexpected .*record of kind"):
        opener().open(len(ciphertext).to_bytes(2, "big") + ciphertext)


def test_no_record_is_accepted_before_an_expected_hello() -> None:
    for kind in (RecordKind.CLOSE, RecordKind.DATA):
        sealer, opener = pair(expects_hello=True)
        with pytest.raises(NoiseError):
            opener.open(sealer.mark(kind) if kind is RecordKind.CLOSE else sealer.seal(b"x", 0.0))
    sealer, opener = pair(expects_hello=True)
    assert opener.open(sealer.mark(RecordKind.HELLO) + sealer.seal(b"then", 0.0)) == b"then"
    with pytest.raises(NoiseError, match="kind 3"):
        opener.open(sealer.mark(RecordKind.HELLO))


def test_data_after_a_close_is_ignored() -> None:
    sealer, opener = pair()
    assert opener.open(sealer.seal(b"last", 0.0) + sealer.mark(RecordKind.CLOSE) + b"\0\0garbage") == b"last"
    assert opener.closed
    assert opener.open(b"\0\0more") == b""


@UNHURRIED
@given(st.lists(st.binary(max_size=40), max_size=10))
def test_arbitrary_bytes_are_refused_or_incomplete(pieces: list[bytes]) -> None:
    victim = opener()
    try:
        for piece in pieces:
            assert victim.open(piece) == b""
    except NoiseError:
        pass  # both an error and waiting for more bytes are allowed
    assert not victim.closed
