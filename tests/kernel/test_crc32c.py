from trimaran import crc32c


def test_library_of_this_interpreter_gives_the_check_value_of_crc_32c():
    assert crc32c.value(b"123456789") == crc32c.extend(crc32c.value(b"1234"), b"56789") == 0xE3069283
    assert crc32c.extend(0, b"123456789") == crc32c.extend(0xE3069283, b"") == 0xE3069283
