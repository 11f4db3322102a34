from django.test import TestCase

from trimaran_django import store
from trimaran_django.testing import run_jobs


class ShopTests(TestCase):
    def order(self, tenant):
        with self.captureOnCommitCallbacks(execute=True):  # a TestCase never commits
            return self.client.post(f"/{tenant}/orders/tea").content.decode().strip()

    def test_tenant_with_busy_printers_holds_up_no_other(self):
        waiting, shipped = self.order("acme"), self.order("globex")
        printers = store.semaphore("locks/printers/acme", 2)
        with printers, printers:
            run_jobs()
        self.assertContains(self.client.get(waiting), "Ready")
        self.assertContains(self.client.get(shipped), "label 1 for tea")
