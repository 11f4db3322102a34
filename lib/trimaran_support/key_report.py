"""What a member reports about its keys for encryption at rest: to its peers, and to `trimaran encryption status`.

Both RPCs take and return a google.protobuf.Struct. The request has `member`, an ID in hexadecimal; without it, the called
member is meant. The response has the fields of a KeyReport.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from google.protobuf.json_format import MessageToDict
from google.protobuf.struct_pb2 import Struct

STATUS_PATH: Final = "/trimaran.Encryption/Status"
#: Starts a defragmentation, which re-encrypts. It may take longer than a call between members, so the caller polls.
REENCRYPT_PATH: Final = "/trimaran.Encryption/Reencrypt"

RUNNING: Final = "running"
DONE: Final = "done"


class KeyReport(NamedTuple):
    """Keys are named by their IDs.

    Attributes:
        active: empty if the member lacks the wrapper `encrypted`.
        in_file: the keys that a restart would find, in the order in which they were added.
        needed: the keys that a restart needs.
        file_problem: why the member ignores its key file.
        snapshot_index: of the newest snapshot of a shared log that the member knows, which `snapshot_key` encrypts.
        job: the last re-encryption since the member started: empty, RUNNING, DONE, or the error.
        encrypts: whether any wrapper encrypts the member's data. A third party's does so without an `active` key.
    """

    active: str = ""
    in_file: tuple[str, ...] = ()
    needed: tuple[str, ...] = ()
    file_problem: str = ""
    snapshot_index: int = 0
    snapshot_key: str = ""
    job: str = ""
    encrypts: bool = False

    @property
    def is_encrypted(self) -> bool:
        # A key alone proves it. Callers write clear text if this is false, so a missing `encrypts` must not decide.
        return self.encrypts or bool(self.active)

    @property
    def missing(self) -> list[str]:
        return [key for key in self.needed if key not in self.in_file]

    @property
    def upcoming(self) -> tuple[str, ...]:
        """The keys that were added after the active one."""
        return self.in_file[self.in_file.index(self.active) + 1 :] if self.active in self.in_file else ()

    @property
    def has_shared_log(self) -> bool:
        return bool(self.snapshot_key)

    def encode(self) -> bytes:
        message = Struct()
        message.update({**self._asdict(), "in_file": list(self.in_file), "needed": list(self.needed)})
        return message.SerializeToString(deterministic=True)

    @staticmethod
    def decode(data: bytes) -> KeyReport:
        """Ignores fields of later releases. Raises DecodeError, TypeError, ValueError."""
        fields: Mapping[str, Any] = MessageToDict(Struct.FromString(data))
        return KeyReport(*(type(default)(fields.get(name, default)) for name, default in KeyReport()._asdict().items()))
