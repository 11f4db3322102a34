"""The sample of a Django project: a finished task, waiting ones, and the outbox's rows in each of their states.

A release runs this module to write it. A second argument names another function of django_sample.py to run instead.
"""

import os
import sys
from importlib import import_module
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command

from tests.compatibility.released.shared_store import FAR_S

SAMPLE = "django"


def run(folder, function="write"):
    Path(folder).mkdir(exist_ok=True)
    os.chdir(folder)
    options = {"retry_delay_s": 0, "result_ttl_s": FAR_S}
    settings.configure(
        USE_TZ=True,
        INSTALLED_APPS=["trimaran_django", *["django_tasks"] * (django.VERSION < (6,))],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
        TRIMARAN={"location": "data"},
        TASKS={"default": {"BACKEND": "trimaran_django.backend.TaskBackend", "OPTIONS": options}},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    # A job has its task's module, which must not depend on this folder's name.
    sys.path.append(str(Path(__file__).parent))
    getattr(import_module("django_sample"), function)()


if __name__ == "__main__":
    run(*sys.argv[1:])
