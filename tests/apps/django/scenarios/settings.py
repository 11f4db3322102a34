"""The project of the scenarios."""

import json
import os

import django

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = ["trimaran_django", *(["django_tasks"] if django.VERSION < (6,) else [])]
DATABASES = {
    "default": json.loads(os.environ["DATABASE"]),
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": "other", "AUTOCOMMIT": False},
}
TRIMARAN = {"location": "data", "max_request_bytes": 200_000}
TASKS = {
    "default": {
        "BACKEND": "trimaran_django.backend.TaskBackend",
        "QUEUES": ["default", "slow"],
        "OPTIONS": {"attempts_max": 2, "retry_delay_s": 0, "stop_timeout_s": 60, "result_ttl_s": 600},
    }
}
