"""A store for a Django project, with background jobs that run in its web workers.

>>> from trimaran_django import store  # in a module that your AppConfig.ready() imports
>>> orders = store.work_queue("orders", attempts_max=10)
>>> _ = orders.consume(lambda job: print("shipping", job.value))
>>> job_id = orders.enqueue_on_commit(b"7")  # in a view

Add "trimaran_django" to `INSTALLED_APPS`, and run `manage.py migrate`. `settings.TRIMARAN` has the
arguments of `trimaran.open_store_blocking`, such as `{"location": BASE_DIR / "data"}`. `store` opens
at its first call. Its consumers and periodic jobs run only after `start()`, so call that at the end
of `wsgi.py`. `trimaran_django.backend.TaskBackend` is a backend for `django.tasks`. For tests, see
`trimaran_django.testing`.
"""

from trimaran_django.asgi import stop_at_shutdown
from trimaran_django.checks import register as _register_checks
from trimaran_django.lazy import Store, WorkQueue
from trimaran_django.project import stop
from trimaran_django.starting import start

__all__ = ["Store", "WorkQueue", "start", "stop", "stop_at_shutdown", "store"]

store = Store()
_register_checks()
