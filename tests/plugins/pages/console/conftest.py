"""A browser for all of these tests, a member for each module, and a check that pages end without an error."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.plugins.pages.console.browser import Browser, Page, running_browser
from tests.plugins.pages.console.gateway import Gateway
from tests.servers import Server, running, trimaran

#: The browser's console also lists requests that failed. Tests of these check the page instead.
_REFUSALS = "Failed to load resource: "
#: Its notice for a page without TLS that is not on localhost.
_WITHOUT_TLS = "The Cross-Origin-Opener-Policy header has been ignored"

#: An empty page, for tests that open another address later.
BLANK = "about:blank"

Opener = Callable[..., Page]


@pytest.fixture(scope="session")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("browser")) as started:
        yield started


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with running(trimaran(tmp_path_factory.mktemp("member"), "--storage", "memory")) as server:
        yield server


@pytest.fixture
def gateway(member: Server) -> Gateway:
    return Gateway(member.url)


@pytest.fixture
def open_page(browser: Browser) -> Iterator[Opener]:
    """Open a member's console. At the end, check that each page sent requests only to this member, and had no error."""
    opened: list[tuple[str, Page]] = []

    def open_console(url: str, view: str = "", **looks: Any) -> Page:
        page = browser.open(f"{url}/console#{view}" if url != BLANK else url, **looks)
        opened.append((url, page))
        return page

    yield open_console
    for url, page in opened:
        assert page.run("window.violations") == []
        assert [text for text in page.complaints if not text.startswith((_REFUSALS, _WITHOUT_TLS))] == []
        if url != BLANK:
            assert {urlsplit(asked).netloc for _, asked in page.requests} == {urlsplit(url).netloc}
        browser.ask(
            "Target.closeTarget", targetId=page.ask("Target.getTargetInfo")["targetInfo"]["targetId"]
        )  # asks nothing
