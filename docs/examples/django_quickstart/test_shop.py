from django.test import TransactionTestCase

from trimaran_django import store
from trimaran_django.testing import run_jobs


class ShopTests(TransactionTestCase):
    def test_orders_are_limited_and_shipped(self):
        assert [self.client.post("/orders/tea").status_code for _ in range(11)] == [202] * 10 + [429]
        run_jobs()
        assert [kv.value for kv in store.get_prefix("shipped/")] == [b'"tea"'] * 10
