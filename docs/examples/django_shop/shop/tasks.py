import time
from contextlib import ExitStack

from shop.models import Order
from trimaran_django import store

try:
    from django.tasks import task
except ImportError:  # before Django 6: pip install django-tasks
    from django_tasks import task


@task(takes_context=True)
def ship(context, order_id):
    """Each tenant has two printers, so a third label waits, without holding up the other tenants."""
    order = Order.objects.get(pk=order_id)
    with ExitStack() as stack:
        try:
            stack.enter_context(store.semaphore(f"locks/printers/{order.tenant}", 2, timeout_s=0))
        except TimeoutError:
            return context.job.defer(1)
        time.sleep(0.1)  # the printer is slow
        return f"label {order.number} for {order.item}"
