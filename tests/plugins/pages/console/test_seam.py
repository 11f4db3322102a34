"""Plugins can add pages to the client port; and which calls their scripts may make."""

from __future__ import annotations

import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.build import REPOSITORY
from tests.plugins.pages.console.gateway import Gateway, Refused, b64
from trimaran.api.call import Method
from trimaran.hooks.loader import PluginError
from trimaran.hooks.pages import Page, PagesOptions, PagesPlugin
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node
from trimaran_testing.cluster import QuietLog

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


class Notice:
    """One page, whose scripts may call everything except `refused`."""

    def __init__(self, path: str, refused: str, options: PagesOptions) -> None:
        self.pages = {path: Page("text/plain", b"hello", (("x-mine", "yes"),))}
        self.methods: dict[str, Method] = dict(options.methods)
        self.methods[refused] = replace(self.methods[refused], start=lambda call, *_: call.fail(7, f"not from {path}"))


def plugin(name: str, refused: str) -> PagesPlugin:
    def open_notice(options: PagesOptions) -> Notice:
        return Notice(f"/{name}", refused, options)

    return PagesPlugin(name, "for tests", open_notice)


@asynccontextmanager
async def node(folder: Path, *pages: str | PagesPlugin) -> AsyncIterator[tuple[Node, Gateway]]:
    config = NodeConfig(
        data_dir=folder / "data", storage="memory", listen_client_urls=("http://127.0.0.1:0",), pages=pages
    )
    async with open_node(config, log=QuietLog()) as opened:
        yield opened, Gateway(opened.frontends[0].urls[0])


def read(url: str, method: str = "GET") -> tuple[int, dict[str, str], bytes]:
    try:
        with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=20) as response:
            return response.status, dict(response.headers), response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, dict(error.headers), error.read()


def test_a_page_is_served_with_its_own_headers_and_no_others(tmp_path: Path) -> None:
    async def main() -> None:
        async with node(tmp_path, plugin("mine", PUT)) as (_, gateway):
            status, headers, body = await trio.to_thread.run_sync(read, f"{gateway.url}/mine?query=1")
            assert (status, body, headers["content-type"], headers["x-mine"]) == (200, b"hello", "text/plain", "yes")
            assert "access-control-allow-origin" not in headers
            status, headers, _ = await trio.to_thread.run_sync(read, f"{gateway.url}/mine", "POST")
            assert status == 405
            assert headers["allow"].startswith("GET")
            status, _, _ = await trio.to_thread.run_sync(read, f"{gateway.url}/mine/more")
            assert status == 404

    trio.run(main)


def test_calls_from_pages_use_the_methods_as_wrapped_by_every_plugin(tmp_path: Path) -> None:
    async def main() -> None:
        async with node(tmp_path, plugin("one", PUT), plugin("two", RANGE)) as (_, gateway):
            own = {"origin": gateway.url}
            for path, refused in (("kv/put", "not from /one"), ("kv/range", "not from /two")):
                with pytest.raises(Refused, match=refused):
                    await trio.to_thread.run_sync(partial(gateway.call, path, own, key=b64(b"a")))
                await trio.to_thread.run_sync(partial(gateway.call, path, key=b64(b"a")))
            await trio.to_thread.run_sync(partial(gateway.call, "kv/deleterange", own, key=b64(b"a")))

    trio.run(main)


def test_the_documented_plugin_works(tmp_path: Path) -> None:
    """docs/plugins/pages.md."""
    text = (REPOSITORY / "docs" / "plugins" / "pages.md").read_text()
    shown: dict[str, Any] = {"__name__": "shown"}
    exec(text.partition("```python\n")[2].partition("```")[0], shown)

    async def main() -> None:
        async with node(tmp_path, shown["trimaran_pages"]()) as (_, gateway):
            _, _, body = await trio.to_thread.run_sync(read, f"{gateway.url}/notice")
            assert body == b"Maintenance on Sunday.\n"

    trio.run(main)


def test_a_missing_pages_plugin_is_reported_at_startup(tmp_path: Path) -> None:
    async def main() -> None:
        with pytest.raises(PluginError, match="no pages plugin is called 'konsole'; installed: console"):
            async with node(tmp_path, "konsole"):
                pass

    trio.run(main)
