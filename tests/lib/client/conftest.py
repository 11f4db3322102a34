"""The servers and async libraries that the client's tests run over.

Each test runs over each end (ends.py) and under each async library. Of the four pairs of a server and a library, two
are left out, which halves the time: a bug under one library shows with either server. TRIMARAN_ALL_ENDS=1 runs them all.
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from tests.lib.client.ends import End
from tests.lib.client.own_ends import OwnEnd
from tests.servers import ETCD, etcd, require_tool, running, trimaran

_HERE = Path(__file__).parent
_LEFT_OUT = {("asyncio", "trimaran"), ("trio", "etcd")}
#: Fixtures whose parameter is the kind of server.
_ENDS = ("end", "own_end", "server", "secure")


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before tests/selection.py assigns cases to parts
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Generator[None, None, None]:
    if not os.environ.get("TRIMARAN_ALL_ENDS"):
        items[:] = [item for item in items if _HERE not in item.path.parents or _pair(item) not in _LEFT_OUT]
    return (yield)


def _pair(item: pytest.Item) -> tuple[str, str] | None:
    """(async library, kind of server) of a test that has both."""
    callspec = getattr(item, "callspec", None)
    params = {} if callspec is None else callspec.params
    end = next((params[name] for name in _ENDS if name in params), None)
    return None if end is None or "anyio_backend" not in params else (params["anyio_backend"], end)


@pytest.fixture(scope="session")
def trimaran_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running(trimaran(tmp_path_factory.mktemp("trimaran"))) as server:
        yield server.url


@pytest.fixture(scope="session")
def etcd_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    require_tool("etcd")
    with running(etcd(tmp_path_factory.mktemp("etcd"))) as server:
        yield server.url


@pytest.fixture(params=["trio", "asyncio"])
def anyio_backend(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(params=["trimaran", "embedded", ETCD])  # every landing runs the first case of a promised test
def end(request: pytest.FixtureRequest, tmp_path: Path) -> End:
    kind = str(request.param)
    url = "" if kind == "embedded" else request.getfixturevalue(f"{kind}_url")
    return End(kind, url, tmp_path, f"{request.node.originalname}-{uuid4().hex[:8]}")


@pytest.fixture(params=["embedded", "trimaran", ETCD])
def own_end(request: pytest.FixtureRequest, tmp_path: Path) -> OwnEnd:
    return OwnEnd(str(request.param), tmp_path)
