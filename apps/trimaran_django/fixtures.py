"""The pytest plugin that gives each test an empty store: `pytest -p trimaran_django.fixtures`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from trimaran_django.project import PROJECT


def pytest_addoption() -> None:
    """Isolate the store as soon as the plugin is loaded, because `conftest.py` may already use it."""
    PROJECT.isolate()


@pytest.fixture(autouse=True)
def _empty_trimaran_store() -> Iterator[None]:
    with PROJECT.one_test():
        yield
