import os

from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from shop.models import Order
from taskquorum import Client, Task

tasks = Client()


def place(request, item):
    order = Order.objects.create(item=item)
    task = Task(os.environ["PREFIX"] + request.GET["type"], order.pk, id=request.GET["id"])
    transaction.on_commit(lambda: tasks.submit(task))
    if item == "invalid":
        raise ValueError(item)
    return JsonResponse({"order": order.pk})


def show(request, item):
    return JsonResponse({"shipments": Order.objects.get(item=item).shipments})


urlpatterns = [path("place/<item>", place), path("show/<item>", show)]
