import pytest

from tests.plugins.order.server import one_postgres


@pytest.fixture(scope="module")
def postgres():
    with one_postgres() as server:
        yield server
