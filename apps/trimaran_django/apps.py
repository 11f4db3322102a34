"""The app, which has the outbox's table and the worker's command."""

from __future__ import annotations

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_migrate

from trimaran_django.outbox import note_migration


class TrimaranConfig(AppConfig):  # type: ignore[misc]
    name = "trimaran_django"
    label = "trimaran"

    def ready(self) -> None:
        for signal in (pre_migrate, post_migrate):
            signal.connect(note_migration, sender=self)
