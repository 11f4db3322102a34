"""Runs the kernel's tests with the storage of `--trimaran-storage`: see trimaran_testing.kernel.

Collected with --pyargs.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from trimaran_testing.backends import chosen_settings
from trimaran_testing.kernel import KernelContract


class TestKernel(KernelContract):
    @pytest.fixture(autouse=True)
    def chosen_storage(self, pytestconfig: pytest.Config) -> None:
        self._chosen = chosen_settings(pytestconfig, "sqlite")

    def settings(self, folder: Path) -> dict[str, Any]:
        return {**self._chosen, "data_dir": folder}
