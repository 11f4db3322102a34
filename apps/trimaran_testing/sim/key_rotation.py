"""An operator who rotates the encryption key, and removes the old one as soon as no member reports that it needs it.

If a report is wrong, a member fails at a later restart, which is a violation.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from trimaran.file_status import exists
from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, read_key_file, write_key_file
from trimaran_support.key_report import REENCRYPT_PATH, STATUS_PATH, KeyReport
from trimaran_testing.sim.access import ROOT
from trimaran_testing.sim.call import SimCall

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

_STEP_US: Final = 500_000


def has_old_keys(file: Path) -> bool:
    return exists(file) and len(read_key_file(file).keys) > 1


def put_keys_back(file: Path, removed: Sequence[Key]) -> None:
    found = read_key_file(file)
    keys = {key.id: key for key in (*removed, *found.keys)}
    write_key_file(file, KeyFile(found.active, tuple(keys.values())))


class KeyRotation:
    """Runs from its creation until the old keys are removed, or the next rotation begins."""

    def __init__(self, world: World, file: Path) -> None:
        self._world = world
        self._file = file
        self._key = Key(world.random.randbytes(KEY_BYTES))
        self._finished: set[Host] = set()
        write_key_file(file, KeyFile(self._key, (*read_key_file(file).keys, self._key)))
        self._step()

    def _step(self) -> None:
        world = self._world
        if world.draining or read_key_file(self._file).active.id != self._key.id:
            return
        behind = [host for host in world.present if host not in self._finished]
        if not behind:
            world.trace("removes the old keys", None)
            world.features.removed_keys += read_key_file(self._file).keys
            write_key_file(self._file, KeyFile(self._key, (self._key,)))
            return
        for host in behind:
            self._ask(host, STATUS_PATH)
        world.loop.after(_STEP_US, self._step)

    def _ask(self, host: Host, path: str) -> None:
        SimCall(host, path, partial(self._reported, host, path), lambda _error: None, ROOT).send_request(b"")

    def _reported(self, host: Host, path: str, message: bytes) -> None:
        if KeyReport.decode(message).needed == (self._key.id,):
            self._finished.add(host)
        elif path == STATUS_PATH:
            self._ask(host, REENCRYPT_PATH)
