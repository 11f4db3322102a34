"""docs/examples/postgres_storage passes the contract suites, with their tests of operations, on a real PostgreSQL server."""

import runpy

import pytest

from tests.build import REPOSITORY
from tests.plugins.order.server import one_postgres
from trimaran.hooks.loader import make_options
from trimaran_testing import KernelContract, StateStoreContract, options_for

pytestmark = pytest.mark.long

EXAMPLE = str(REPOSITORY / "docs/examples/postgres_storage/pgstate.py")


@pytest.fixture(scope="module")
def dsn():
    with one_postgres() as server:
        yield server.dsn()


def plugin():
    return runpy.run_path(EXAMPLE)["trimaran_storage"]()


class OnServer:
    on_disk = True

    @pytest.fixture(autouse=True)
    def server(self, dsn):
        self.options = {"dsn": dsn}


class TestState(OnServer, StateStoreContract):
    kills = 2

    def open(self, path):
        declared = plugin()
        return declared.open_state(options_for(path, make_options(declared, self.options)))


class TestKernel(OnServer, KernelContract):
    def settings(self, folder):
        return {"data_dir": folder, "storage": plugin(), "plugin_options": {"storage.pgstate": self.options}}
