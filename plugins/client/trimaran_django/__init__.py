"""A store for a Django project. docs/django.md describes it.

`settings.TRIMARAN` has the arguments of `open_store_blocking`. `store` opens at its first call, and its consumers and
periodic jobs run only after `start`.
"""

from trimaran_django.asgi import stop_at_shutdown
from trimaran_django.lazy import Store, WorkQueue
from trimaran_django.project import start, stop

__all__ = ["Store", "WorkQueue", "start", "stop", "stop_at_shutdown", "store"]

store = Store()
