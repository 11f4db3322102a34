"""The app, which has the outbox's table and the worker's command."""

from __future__ import annotations

from django.apps import AppConfig


class TrimaranConfig(AppConfig):  # type: ignore[misc]
    name = "trimaran_django"
    label = "trimaran"
