"""Opens plugins for tests, with clocks that the tests move."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from trimaran.hooks.auth import AuthOptions, AuthPlugin
from trimaran.hooks.loader import make_options
from trimaran_testing.auth import Clock
from trimaran_testing.recording import KeptLog


def asked(plugin: AuthPlugin, clock: Clock | None = None, log: KeptLog | None = None, **options: Any) -> AuthOptions:
    at = clock or Clock()
    return AuthOptions(
        Path("unused"),
        log or KeptLog(),
        lambda: at.now_s,
        lambda: at.unix_time_s,
        options=make_options(plugin, options),
    )
