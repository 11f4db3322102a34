"""The menu: lists the views that pages plugins add to the console, regardless of plugin order.

Source: MenuItem and MENU_PATH in trimaran.hooks.pages.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from trimaran.api.call import Method
from trimaran.hooks.pages import MENU_PATH, MenuItem, Page, Pages, PagesError
from trimaran_etcd.gateway.exchange import JSON, NOSNIFF

#: A browser requests such a path unchanged, and from the same origin.
_SCRIPT_PATH: Final = re.compile(r"(/\w[\w.-]*)+", re.ASCII)
#: RFC 9110, section 5. A line break in a header would begin another one.
_HEADER_NAME: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_HEADER_VALUE: Final = re.compile(r"[\t -~]*")
_SCRIPT_TYPES: Final = ("text/javascript", "application/javascript")


class _Menu(NamedTuple):
    pages: Mapping[str, Page]
    methods: Mapping[str, Method]


def with_menu(plugins: Sequence[Pages]) -> Sequence[Pages]:
    """The plugins' pages, and their menu if there are any. Raises PagesError for an invalid item or header."""
    if not plugins:
        return plugins
    for each in plugins:
        for path, page in each.pages.items():
            _check_headers(path, page)
    items = [_checked(item, each.pages) for each in plugins for item in getattr(each, "menu", ())]
    body = json.dumps([item._asdict() for item in items]).encode()
    page = Page(JSON, body, (NOSNIFF, ("cache-control", "no-cache")))
    return [*plugins, _Menu({MENU_PATH: page}, plugins[-1].methods)]


def _check_headers(path: str, page: Page) -> None:
    for name, value in (("content-type", page.content_type), *page.fields):
        if not (_HEADER_NAME.fullmatch(name) and _HEADER_VALUE.fullmatch(value)):
            raise PagesError(f"the page {path} has the invalid header {name!r}: {value!r}; use one line of ASCII")


def _checked(item: MenuItem, pages: Mapping[str, Page]) -> MenuItem:
    if not isinstance(item, MenuItem):
        raise PagesError(f"the menu of a pages plugin must be a list of MenuItem, but it contains {item!r}")
    if not isinstance(item.title, str) or not item.title.strip():
        raise PagesError(f"{item} has no title: give it a non-empty string")
    if not isinstance(item.script, str) or not _SCRIPT_PATH.fullmatch(item.script) or item.script not in pages:
        raise PagesError(f"the script of {item} must be one of its plugin's pages, with a path such as /name/view.js")
    if not pages[item.script].content_type.startswith(_SCRIPT_TYPES):
        raise PagesError(f"the script of {item} must have the content type text/javascript")
    return item
