"""What `manage.py check` reports. It opens no store, and reads no file, because those may exist only in production."""

from __future__ import annotations

import inspect
import os
from collections.abc import Mapping
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

import trimaran
from trimaran_client.data.durations import seconds
from trimaran_django import outbox
from trimaran_django.project import given_settings, names_a_store


def check_settings(**_: object) -> list[Any]:
    # Only now, because these load all settings.
    from trimaran_settings.build import complete
    from trimaran_settings.keywords import check_names
    from trimaran_settings.plugin_options import checked_tables

    try:
        given = given_settings()
        of_the_client = inspect.signature(trimaran.open_store_blocking).parameters.keys() - {"settings"}
        of_the_node = {name: value for name, value in given.items() if name not in of_the_client}
        check_names(of_the_node, also=of_the_client)
        complete(of_the_node)
        checked_tables(given.get("plugin_options") or {})
        _check_client_arguments(given)
    except (ImproperlyConfigured, TypeError, ValueError, trimaran.ConfigError) as error:
        return [checks.Error(f"settings.TRIMARAN is invalid: {error}", id="trimaran.E001")]
    if not names_a_store(given):
        hint = 'Set it to {"location": BASE_DIR / "data"}, for example.'
        return [
            checks.Warning("settings.TRIMARAN names no store, so only tests can use one.", hint, id="trimaran.W001")
        ]
    return []


def _check_client_arguments(given: dict[str, Any]) -> None:
    if not isinstance(given.get("location"), str | os.PathLike | None):
        raise TypeError(f"location must be a path or a string, got {given['location']!r}")
    if not isinstance(given.get("client_options"), Mapping | None):
        raise TypeError(f"client_options must be a dict, got {given['client_options']!r}")
    for name in ("timeout_s", "open_timeout_s"):
        limit_s = seconds(given.get(name))
        if limit_s is not None and not (isinstance(limit_s, int | float) and limit_s > 0):
            raise ValueError(f"{name} must be a positive number of seconds, or None, got {limit_s!r}")


def check_app(**_: object) -> list[Any]:
    if outbox.is_installed() or not outbox.real_databases():
        return []
    text = "A job of enqueue_on_commit, or a task, is lost if its process dies just after the commit."
    return [checks.Warning(text, f"To prevent that, {outbox.INSTALL_STEP}.", id="trimaran.W002")]


def register() -> None:
    """Not in the app's `ready`, because one of them reports that the app is missing."""
    for check in (check_settings, check_app):
        checks.register(check, "trimaran")
