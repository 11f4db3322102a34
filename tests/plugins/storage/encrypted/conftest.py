import pytest

from tests.plugins.order.server import one_postgres
from tests.plugins.storage.encrypted.keys import add_key


@pytest.fixture
def key_file(tmp_path_factory):
    file = tmp_path_factory.mktemp("keys") / "data.key"
    add_key(file)
    return file


@pytest.fixture(scope="module")
def postgres():
    with one_postgres() as server:
        yield server
