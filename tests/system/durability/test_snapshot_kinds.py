"""For a file that is not a snapshot, or has lost its end, the error says what the file is."""

from __future__ import annotations

import bz2
import gzip
import lzma
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.system.durability.bolt_files import assembled, pieces
from trimaran_cli import main

DATABASE = assembled(pieces({b"key": {}, b"meta": {b"%04d" % n: bytes(100) for n in range(200)}}))
SMALL = DATABASE + sha256(DATABASE).digest()


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(main, ["snapshot", *map(str, arguments)])


def test_fixture_is_a_complete_snapshot(tmp_path: Path) -> None:
    """Otherwise the tests below would check less than their names say."""
    (tmp_path / "file").write_bytes(SMALL)
    result = run("status", tmp_path / "file")
    assert result.exit_code == 0, result.output


PAGE = b"<!DOCTYPE html>\n<html><title>404 Not Found</title></html>\n"


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (gzip.compress, "compressed with gzip: unpack it first"),
        (bz2.compress, "compressed with bzip2"),
        (lzma.compress, "compressed with xz"),
        (lambda _: b"", "is empty (0 bytes)"),
        (lambda _: PAGE, "an HTML or XML page"),
        (lambda _: b"\n " + PAGE.ljust(4096 + 30), "an HTML or XML page"),
        (lambda _: b'{"code":5,"message":"Not Found"}', "is not a snapshot but JSON"),
        (lambda _: b"SQLite format 3\x00".ljust(4096), "an SQLite database"),
        (lambda _: b"snapshot.db".ljust(257, b"\0") + b"ustar\x0000".ljust(1791), "a tar archive"),
        (lambda _: b"hello", "not a trimaran or etcd snapshot"),
        (lambda content: content[: len(content) // 2], "is truncated"),
        (lambda content: content[: len(content) // 2 // 4096 * 4096], "is truncated"),
    ],
    ids=[
        "gzip",
        "bzip2",
        "xz",
        "empty",
        "page",
        "page behind blanks",
        "json",
        "sqlite",
        "tar",
        "other",
        "truncated",
        "truncated page",
    ],
)
def test_invalid_snapshot_file_is_identified_by_type(
    change: Callable[[bytes], bytes], told: str, tmp_path: Path
) -> None:
    (tmp_path / "file").write_bytes(change(SMALL))
    restore = ("restore", tmp_path / "file", "--data-dir", tmp_path / "new")
    for command in (restore, (*restore, "--skip-hash-check"), ("status", tmp_path / "file")):
        result = run(*command)
        assert result.exit_code == 1
        assert told in result.output
        assert not (tmp_path / "new").exists()


def test_snapshot_with_a_partial_hash_is_reported_as_truncated(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(SMALL[:-1])
    result = run("restore", tmp_path / "file", "--data-dir", tmp_path / "new")
    assert result.exit_code == 1
    assert "is truncated or has trailing data" in result.output
