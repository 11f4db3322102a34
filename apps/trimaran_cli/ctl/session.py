"""Runs a command with a connected client, in trio. calls.py spares short commands that.

A signal ends a command either by cancellation (`until_signal`) or by KeyboardInterrupt.
"""

from __future__ import annotations

import signal
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

import trio

from trimaran.api.errors import ApiError
from trimaran.failures import failures_of
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, EXIT_ERROR, Failed
from trimaran_cli.ctl.failures import failed
from trimaran_cli.ctl.flags import Settings
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.connecting import EtcdctlConnection, RemoteClient, connect
from trimaran_client.remote.endpoint import is_directory

T = TypeVar("T")

_MESSAGE_BYTES_MAX = 2**31 - 1


def run(
    settings: Settings,
    work: Callable[[RemoteClient], Awaitable[T]],
    exit_code: int = EXIT_ERROR,
    *,
    log_in_first: bool = False,
) -> T:
    """Run `work` with a client. Raises Failed, with `exit_code` for server errors.

    `log_in_first` is for work that starts with a watch, which would wait for its login without a time limit.
    """
    try:
        connection = connected(settings)
    except (ValueError, OSError) as error:
        raise Failed(str(error), EXIT_BAD_ARGS) from error

    async def main() -> T:
        async with connection as client:
            if log_in_first:
                await _log_in(client)
            return await work(client)

    return run_trio(main, exit_code)


async def _log_in(client: RemoteClient) -> None:
    assert isinstance(client.backend, RemoteBackend)
    caller = client.backend.caller
    if caller.tokens.missing:
        await caller.renew_token_in_time(caller.tokens.current)


def connected(settings: Settings, **changed: Any) -> connect:
    """A client that is not opened yet. Raises ValueError for invalid endpoints or files, OSError for missing files."""
    urls, options = [settings.url(each) for each in settings.endpoints], {**settings.options(), **changed}
    if len(urls) == 1 and is_directory(urls[0]):
        from trimaran_host.shared.guest import Guest  # only now, so that other commands start faster

        return Guest(urls, **options)
    return EtcdctlConnection(urls, **options)


def for_stored_values(settings: Settings) -> Settings:
    """Settings for writing values that a store has accepted before: by default, only the server limits their size."""
    return replace(settings, max_request_bytes=settings.max_request_bytes or _MESSAGE_BYTES_MAX)


def run_trio(main: Callable[[], Awaitable[T]], exit_code: int = EXIT_ERROR) -> T:
    try:
        return trio.run(main)
    except ApiError as error:
        raise failed(error, exit_code) from error
    except TimeoutError as error:  # raised when a lock or a leadership is released
        raise Failed(str(error) or "context deadline exceeded", exit_code) from error
    except BaseExceptionGroup as group:
        first = failures_of(group)[0]
        if isinstance(first, ApiError):
            raise failed(first, exit_code) from group
        raise first from group


async def until_signal(work: Callable[[], Awaitable[None]], *others: int) -> bool:
    """Run `work` until SIGINT, SIGTERM or one of `others` cancels it. Returns whether one came, after its clean-up."""
    signalled = False
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *others) as signals:
        async with trio.open_nursery() as nursery:

            async def wait_for_signal() -> None:
                nonlocal signalled
                await anext(signals)
                signalled = True
                nursery.cancel_scope.cancel()

            nursery.start_soon(wait_for_signal)
            await work()
            nursery.cancel_scope.cancel()
    return signalled
