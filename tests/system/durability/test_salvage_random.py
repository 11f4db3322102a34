"""After random damage, each salvaged key is correct or is listed in the report, and no user gains a permission."""

import os
from functools import partial
from random import Random

import pytest

from tests.seeds import fault_seed
from tests.system.durability import salvaging as s
from trimaran_cli.salvage.report import SalvageError

pytestmark = pytest.mark.long

SEED = fault_seed()
ROUNDS = int(os.environ.get("TRIMARAN_FAULT_ROUNDS", "8"))


def damage(data: bytes, chance: Random, *, may_erase: bool) -> bytes:
    size, kind = chance.choice((1, 1, 1, 16, 512, 4096)), chance.random()
    at = chance.randrange(200) if kind < 0.1 else chance.randrange(len(data.rstrip(b"\0")))
    while kind > 0.2 and not data[at]:
        at = chance.randrange(len(data))
    if kind > 0.97:
        return data[: max(at, 8192)]
    new = bytes(size) if may_erase and chance.random() < 0.3 else chance.randbytes(size)
    return (data[:at] + new + data[at + size :])[: len(data)]


def check(config, expected):
    try:
        report, found = s.salvaged(config)
    except SalvageError as error:
        assert "--root-password-file" in str(error) or "readable data" in str(error)
        if "readable data" in str(error):
            return None
        report, found = s.salvaged(config, root_password=b"new")
        assert found.auth.enabled
        assert found.auth.user("alice") is None
    else:
        assert found.auth.encoded() == expected.auth.encoded() or (report.changes and not found.auth.user("alice"))
        assert found.auth.enabled == expected.auth.enabled
    assert not found.keys.keys() & report.lost.keys()
    for key in {*expected.keys, *found.keys} - {*report.lost, *report.doubtful}:
        is_unknown = report.may_lack_keys and key not in found.keys
        assert found.keys.get(key) == expected.keys.get(key) or report.doubts or is_unknown, key
    if report.is_complete:
        assert (found.revision, found.leases) == (expected.revision, expected.leases)
    else:
        assert found.revision > expected.revision
    return report


@pytest.mark.parametrize("has_whole_log", [False, True], ids=["truncated", "whole"])
@pytest.mark.parametrize("backend", s.BACKENDS)
def test_each_key_is_right_or_reported_after_random_damage(tmp_path, backend, has_whole_log):
    chance, config = Random(f"{SEED} {backend} {has_whole_log}"), s.member(tmp_path, backend)
    s.run(config, lambda node: s.write_at_random(node, chance, 200, compacts=True))
    has_auth = not has_whole_log and chance.random() < 0.5
    if not has_whole_log:
        s.forget_log(config)
        s.add_users(config, enabled=has_auth)
    later = partial(s.run, config, partial(s.write_at_random, chance=chance, count=8))
    expected = s.contents(config) if has_auth else s.leave_unapplied(config, later)
    originals = {path: path.read_bytes() for path in s.state_files(config) + s.log_files(config)}
    assert check(config, expected).is_complete
    for _ in range(ROUNDS):
        files = dict(originals)
        for _ in range(chance.choice((1, 1, 1, 2, 4))):
            path = chance.choice(s.state_files(config) if chance.random() < 0.7 else s.log_files(config))
            if any(files[path]):  # a segment whose last records are erased looks as if they were never written
                files[path] = damage(files[path], chance, may_erase=path.suffix != ".seg")
        for path, data in files.items():
            path.write_bytes(data)
        check(config, expected)
