"""Other projects' clients of the gateway: OpenStack's etcd3gw and tooz, and Patroni; against trimaran and etcd."""

from __future__ import annotations

import pytest

from tests.plugins.frontend.etcd.gateway.conftest import RunClient
from tests.servers import Server

pytestmark = pytest.mark.long


@pytest.mark.parametrize("script", ["with_etcd3gw.py", "with_tooz.py", "with_patroni.py"])
def test_client_works(script: str, run_client: RunClient, either: Server) -> None:
    assert run_client(script, either)
