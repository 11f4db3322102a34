"""A PostgreSQL server for the tests of this folder that need one."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.plugins.order.server import Postgres, one_postgres


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with one_postgres() as server:
        yield server
