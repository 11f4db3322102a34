"""What `manage.py check` reports. It opens no store, and reads no file, because those may exist only in production."""

from __future__ import annotations

import inspect
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

import trimaran
from trimaran_django import outbox
from trimaran_django.project import given_settings, names_a_store


def check_settings(**_: object) -> list[Any]:
    # Only now, because these load all settings.
    from trimaran_settings.build import complete
    from trimaran_settings.keywords import check_names

    try:
        given = given_settings()
        of_the_client = inspect.signature(trimaran.open_store_blocking).parameters.keys() - {"settings"}
        of_the_node = {name: value for name, value in given.items() if name not in of_the_client}
        check_names(of_the_node, also=of_the_client)
        complete(of_the_node)
    except (ImproperlyConfigured, TypeError, trimaran.ConfigError) as error:
        return [checks.Error(f"settings.TRIMARAN is invalid: {error}", id="trimaran.E001")]
    if not names_a_store(given):
        hint = 'Set it to {"location": BASE_DIR / "data"}, for example.'
        return [
            checks.Warning("settings.TRIMARAN names no store, so only tests can use one.", hint, id="trimaran.W001")
        ]
    return []


def check_app(**_: object) -> list[Any]:
    has_database = any(given["ENGINE"] != "django.db.backends.dummy" for given in connections.settings.values())
    return require_app("A job of enqueue_on_commit") if has_database else []


def require_app(what: str) -> list[Any]:
    if outbox.is_installed():
        return []
    text = f"{what} is lost if its process dies just after the commit."
    return [checks.Warning(text, f"To prevent that, {outbox.INSTALL_STEP}.", id="trimaran.W002")]


def register() -> None:
    """Not in the app's `ready`, because one of them reports that the app is missing."""
    for check in (check_settings, check_app):
        checks.register(check, "trimaran")
