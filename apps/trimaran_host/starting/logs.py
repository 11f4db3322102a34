"""The log of a program's node."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from importlib import import_module
from typing import Any

from trimaran.hooks.log import Logger
from trimaran.node import ConfigError
from trimaran_client.process import log_relay
from trimaran_settings.model import LOG_LEVELS


class LibraryLog:
    """Writes log events to a standard logger, which the program can configure."""

    def __init__(self, logger: logging.Logger, member: str, level: str | None = None) -> None:
        self._lowest = LOG_LEVELS[level or "debug"]
        self._logger = logger
        self._member = member
        self._relay = log_relay.current_relay()  # kept, because the stores' threads log too

    def _log(self, level: int, event: str, values: Mapping[str, Any]) -> None:
        if level >= self._lowest and self._logger.isEnabledFor(level):
            shown = " ".join(f"{name}={value}" for name, value in values.items())
            self._logger.log(level, "%s: %s %s", self._member, event, shown, extra={"trimaran_relay": self._relay})

    def debug(self, event: str, **values: Any) -> None:
        self._log(logging.DEBUG, event, values)

    def info(self, event: str, **values: Any) -> None:
        self._log(logging.INFO, event, values)

    def warning(self, event: str, **values: Any) -> None:
        self._log(logging.WARNING, event, values)

    def error(self, event: str, **values: Any) -> None:
        self._log(logging.ERROR, event, values)


def node_logger(values: Mapping[str, Any]) -> Logger:
    """With `log_outputs` or `log_format`, the log of `trimaran serve`; otherwise the standard library's."""
    if not values["log_outputs"] and not values["log_format"]:
        return LibraryLog(log_relay.NODE_LOG, values["name"], values["log_level"])
    import_module("structlog")  # first: the module below would import it without rich, for the whole program
    from trimaran_settings.logs import make_logger

    try:
        return make_logger(
            values["log_level"] or "info", values["log_outputs"], values["log_format"], member=values["name"]
        )
    except OSError as error:
        raise ConfigError(f"--log-outputs cannot be used: {error}") from error
