"""Runs the kernel's tests with the storage of `--trimaran-storage`: see trimaran_testing.kernel.

Collected with --pyargs.
"""

from __future__ import annotations

import pytest

from trimaran_testing.backends import chosen
from trimaran_testing.kernel import KernelContract


class TestKernel(KernelContract):
    @pytest.fixture(autouse=True)
    def chosen_storage(self, pytestconfig: pytest.Config) -> None:
        TestKernel.storage, TestKernel.log_storage = chosen(pytestconfig, "sqlite")
