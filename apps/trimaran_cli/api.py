"""The public interface for commands plugins: the flags, variables, error messages and exit codes of the built-in commands.

Import it in the module of a command, not in that of the hook: it loads the client.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from trimaran.api.errors import ApiError
from trimaran.failures import failures_of
from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, Failed
from trimaran_cli.ctl.failures import failed
from trimaran_cli.ctl.flags import BOOLEANS, VALUED, Settings, with_settings
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.session import connected, run
from trimaran_client.blocking import BlockingRemoteClient
from trimaran_client.blocking.remote_client import open_in_thread

__all__ = ["Failed", "Settings", "client_command", "client_group", "open_client", "run"]


def client_command(name: str | None = None, **attributes: Any) -> Callable[[Callable[..., None]], click.Command]:
    """Like `click.command`, and adds the global flags. The function gets their `Settings` as its first argument.

    An ApiError from the function is reported as by a built-in command. Raises TypeError if one of the function's own
    options has the name of a global flag.
    """

    def decorate(function: Callable[..., None]) -> click.Command:
        @wraps(function)
        def reporting(settings: Settings, /, **params: Any) -> None:
            try:
                function(settings, **params)
            except (ApiError, ExceptionGroup) as error:
                first = failures_of(error)[0]
                if isinstance(first, ApiError):
                    raise failed(first) from error
                raise

        made = with_settings(reporting, name, **attributes)
        flags = [flag for param in made.params for flag in (*param.opts, *param.secondary_opts)]
        if taken := sorted(flag for flag in BOOLEANS | VALUED if flags.count(flag) > 1):
            raise TypeError(f"command {made.name!r} redefines the global flag {taken[0]}: rename its option")
        return made

    return decorate


def client_group(name: str | None = None, **attributes: Any) -> Callable[[Callable[..., None]], click.Group]:
    """Like `click.group`, for commands made by `client_command`. Their global flags may come before their names."""
    return click.group(name, cls=CtlGroup, **attributes)


def open_client(settings: Settings) -> BlockingRemoteClient:
    """A blocking client for a `with` block; `run` is the async form. Raises Failed for invalid endpoints or TLS files."""
    try:
        return open_in_thread(connected(settings))
    except (ValueError, OSError) as error:
        raise Failed(str(error), EXIT_BAD_ARGS) from error
