"""Runs the user, role and auth commands, and warns on standard error if the member's authorizers ignore the result.

The member is asked before the command, which may invalidate the caller's credentials. trimaran_can_i is the other side.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Literal, TypeVar

import click
from google.protobuf.message import DecodeError, Message
from google.protobuf.struct_pb2 import Struct

from trimaran.api.errors import ApiError, AuthFailed, DeadlineExceeded
from trimaran.api.gotext import escaped
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.session import run
from trimaran_client.remote.connecting import RemoteClient
from trimaran_client.remote.failures import NotSent

T = TypeVar("T")
M = TypeVar("M", bound=Message)
Topic = Literal["roles", "auth"]

_PATH: Final = "/trimaran.Authorization/Warnings"


def run_and_warn(settings: Settings, work: Callable[[RemoteClient], Awaitable[T]], topic: Topic = "roles") -> T:
    async def both(client: RemoteClient) -> tuple[str, T]:
        return await _warning(client, topic), await work(client)

    warning, result = run(settings, both)
    if warning:
        click.echo(f"Warning: {escaped(warning)}", err=True)
    return result


def ask_and_warn(settings: Settings, method: str, request: Message, response: type[M], topic: Topic = "roles") -> M:
    return run_and_warn(settings, lambda client: call(client, method, request, response), topic)


async def _warning(client: RemoteClient, topic: Topic) -> str:
    try:
        return Struct.FromString(await client.backend.call(_PATH, b"")).fields[topic].string_value
    except (AuthFailed, NotSent, DeadlineExceeded):  # the command would repeat the failed login, or the wait
        raise
    except (ApiError, DecodeError):  # etcd lacks the method
        return ""
