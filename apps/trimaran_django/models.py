"""The outbox's table (outbox.py). Import this only once the apps are loaded, and only if this one is installed."""

from __future__ import annotations

from django.db import models


class Outbox(models.Model):  # type: ignore[misc]
    """A job whose transaction has committed, until it is in the store."""

    id = models.CharField(primary_key=True, max_length=64)
    #: The queue's name, with the prefixes of its namespaces.
    queue = models.BinaryField()
    value = models.BinaryField()
    #: How often a process has found it left behind, and has tried to send it.
    retries = models.PositiveIntegerField(default=0)
    #: The job is in the store, and this is only a reminder to let its mark expire.
    is_sent = models.BooleanField(default=False)

    class Meta:
        """The table is internal, so it needs no permissions for the admin site."""

        default_permissions = ()
