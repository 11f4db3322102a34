"""A shop for several tenants. docs/django.md has the commands that run it."""

from contextlib import suppress

from django.db import transaction
from django.db.models import Max
from django.http import HttpResponse
from django.shortcuts import get_object_or_404, render
from django.urls import path
from django.views.decorators.http import require_POST

from shop.models import Order
from shop.tasks import ship
from trimaran_django import store

try:
    from django.tasks.exceptions import TaskResultDoesNotExist
except ImportError:  # before Django 6
    from django_tasks.exceptions import TaskResultDoesNotExist


@require_POST
def place_order(request, tenant, item):
    with store.lock(f"locks/numbers/{tenant}"):  # lasts until the request's transaction has committed
        last = Order.objects.filter(tenant=tenant).aggregate(last=Max("number", default=0))["last"]
        order = Order.objects.create(tenant=tenant, number=last + 1, item=item)
    order.task_id = ship.enqueue(order.pk).id  # the task exists if and only if the order does
    order.save()
    return HttpResponse(f"/{tenant}/status/{order.number}\n", status=202, content_type="text/plain")


@transaction.non_atomic_requests
def status(request, tenant, number):
    order = get_object_or_404(Order, tenant=tenant, number=number)
    result = None
    with suppress(TaskResultDoesNotExist):  # it has expired
        result = ship.get_result(order.task_id)
    return render(request, "status.html", {"order": order, "result": result})


urlpatterns = [path("<slug:tenant>/orders/<item>", place_order), path("<slug:tenant>/status/<int:number>", status)]
