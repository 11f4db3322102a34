"""The common part of `lock` and `elect`, which hold a key until a signal, and print it."""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.exits import Failed
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.printer import show
from trimaran_cli.ctl.printer_keys import kv_lines, kv_table
from trimaran_client.remote.connecting import RemoteClient


async def show_key(settings: Settings, client: RemoteClient, key: bytes, lost: str, *, with_value: bool = True) -> None:
    """Raises Failed with the text `lost` if the key does not exist."""
    response = await call(client, "KV/Range", pb.RangeRequest(key=key), pb.RangeResponse)
    if not response.kvs:
        raise Failed(lost)
    if not with_value:
        response.kvs[0].value = b""
    show(
        settings,
        response,
        lambda: kv_lines(settings, response.kvs),
        table=lambda: kv_table(settings, response.kvs),
    )
