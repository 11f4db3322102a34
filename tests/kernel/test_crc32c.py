import pytest

from trimaran import crc32c

CHECK_VALUE = 0xE3069283


@pytest.mark.parametrize(
    ("data", "checksum"),
    [(b"", 0), (b"123456789", CHECK_VALUE), (bytes(32), 0x8A9136AA), (bytes(range(32)), 0x46DD794E)],
)
def test_checksums_are_those_of_crc_32c(data, checksum):
    """The last two are from RFC 3720, B.4."""
    assert crc32c.value(data) == checksum


@pytest.mark.parametrize("cut", range(10))
def test_checksum_can_be_continued_at_any_byte(cut):
    data = b"123456789"
    assert crc32c.extend(crc32c.value(data[:cut]), data[cut:]) == CHECK_VALUE
