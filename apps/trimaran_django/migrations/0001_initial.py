"""Creates the table `trimaran_outbox`."""

from __future__ import annotations

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]
    initial = True
    operations = (
        migrations.CreateModel(
            name="Outbox",
            fields=[
                ("id", models.CharField(max_length=64, primary_key=True, serialize=False)),
                ("queue", models.BinaryField()),
                ("value", models.BinaryField()),
                ("retries", models.PositiveIntegerField(default=0)),
                ("is_sent", models.BooleanField(default=False)),
            ],
            options={"default_permissions": ()},
        ),
    )
