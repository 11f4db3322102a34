"""The pages plugin interface: files for browsers on a member's client port, alongside the API.

A plugin provides complete files by path, and the `methods` that their scripts may call. Every call that a browser makes
from this member's own pages uses these instead of the member's methods. So a read-only page cannot write, whatever
script runs in it. A frontend without HTTP serves no pages, and can ignore this.

To a browser, several such plugins are one site, and it does not say whose script makes a call. So each plugin is opened
with the methods that the previous one has returned.

Errors. `open` raises `PagesError` for settings that it cannot use, before the member serves clients.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol

from trimaran.api.call import Method
from trimaran.failures import StartupError

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
PAGES_API_VERSION = 1
#: Where a frontend serves the menu items of all plugins, as a JSON list of objects with `title` and `script`.
MENU_PATH: Final = "/pages/menu.json"


class PagesError(StartupError):
    """A plugin cannot serve its pages with its settings. The text names the problem, the reason and the next step."""


class Page(NamedTuple):
    """A complete response to GET. `fields` are header fields besides content-type and content-length, with lower-case
    names.

    No other header is added. So the plugin itself must add those that let scripts of other origins read the page, or
    that keep browsers from showing it in a frame.
    """

    content_type: str
    body: bytes
    fields: Sequence[tuple[str, str]] = ()


class MenuItem(NamedTuple):
    """An entry in the console's menu. `title` is plain text.

    `script` is the path of one of the plugin's pages: a JavaScript module whose default export fills the view.
    """

    title: str
    script: str


class Pages(Protocol):
    """The pages of one plugin. They do not change while the node runs. It may also have `menu`, a list of `MenuItem`."""

    @property
    def pages(self) -> Mapping[str, Page]:
        """The pages by decoded URL path: "/console/console.css". All other paths are not the plugin's."""
        ...

    @property
    def methods(self) -> Mapping[str, Method]:
        """The methods that scripts of these pages may call, by RPC path. A method may check or refuse the request."""
        ...


@dataclass(frozen=True, slots=True)
class PagesOptions:
    """The kernel's settings for a pages plugin. `options` is the plugin's own table, as an `options_type` object."""

    methods: Mapping[str, Method]
    options: Any = None


@dataclass(frozen=True, slots=True)
class PagesPlugin:
    """The declaration of a pages plugin."""

    name: str
    summary: str
    open: Callable[[PagesOptions], Pages]
    options_type: type | None = None
    api_version: int = field(default=PAGES_API_VERSION)
