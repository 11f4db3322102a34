from django.db import models


class Order(models.Model):
    tenant = models.SlugField()
    #: Counts each tenant's orders, without gaps.
    number = models.PositiveIntegerField()
    item = models.CharField(max_length=200)
    task_id = models.CharField(max_length=64)
