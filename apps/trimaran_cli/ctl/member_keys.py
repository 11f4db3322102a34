"""Asks any member about its encryption keys, or to re-encrypt, through the one that the client is connected to.

trimaran_server/services/maintenance/keys.py is the other side.
"""

from __future__ import annotations

from typing import Final

import trio
from google.protobuf.struct_pb2 import Struct

from trimaran.api.errors import ApiError, DeadlineExceeded, Timeout, TimeoutDueToConnectionLost
from trimaran_cli.ctl.failures import text_of
from trimaran_client.client import Client
from trimaran_support.key_report import DONE, REENCRYPT_PATH, RUNNING, STATUS_PATH, KeyReport

_POLL_S: Final = 0.2


async def report_of(client: Client, member: int | None = None, path: str = STATUS_PATH) -> KeyReport:
    """Fetch a key report, by default the connected member's.

    Raises ApiError; UNIMPLEMENTED for etcd.
    """
    request = Struct()
    if member is not None:
        request["member"] = f"{member:x}"
    return KeyReport.decode(await client.backend.call(path, request.SerializeToString()))


async def rewrite_state(client: Client, member: int) -> None:
    """Defragment the member, which re-encrypts its state, and wait for that while it responds. Raises ApiError."""
    report = await report_of(client, member, REENCRYPT_PATH)
    while report.job == RUNNING:
        await trio.sleep(_POLL_S)
        report = await report_of(client, member)
    if report.job != DONE:
        raise ApiError(report.job or "the member has restarted")


def reason_of(error: ApiError) -> str:
    is_silent = isinstance(error, DeadlineExceeded | Timeout | TimeoutDueToConnectionLost)
    return "unreachable" if is_silent else text_of(error)
