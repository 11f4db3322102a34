"""The comparison of HTTP/2 implementations runs."""

from __future__ import annotations

import pytest

from tests.servers import require_tool

# The echo server subclasses a module that is otherwise compiled.
pytestmark = [pytest.mark.long, pytest.mark.source]


def test_every_server_echoes_the_request_and_is_measured_in_each_round() -> None:
    require_tool("h2load")
    pytest.importorskip("h2")
    from tests.benchmark import http2

    for rates in http2.measure(requests=100, rounds=2).values():
        assert {name: len(own) for name, own in rates.items()} == dict.fromkeys(http2.SERVERS, 2)
