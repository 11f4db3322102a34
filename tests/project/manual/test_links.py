"""Links between the Markdown files resolve, in a checkout and in the built site, and every page can be found."""

from __future__ import annotations

import functools
import re
import shutil
import subprocess
import sys
import tomllib
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urljoin, urlsplit

import pytest

from tests.build import SOURCE_FOLDERS, source_files
from tests.servers import REPOSITORY

PAGES = sorted(
    page for where in ("*", "docs/**/*", "deploy/**/*", "tests/**/*") for page in REPOSITORY.glob(f"{where}.md")
)
INDEX = REPOSITORY / "docs" / "index.md"
CONFIG = REPOSITORY / "zensical.toml"


@functools.cache
def outside_code_blocks(page: Path) -> str:
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)


def links(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each relative link."""
    found = re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", re.sub(r"`[^`\n]*`", "", outside_code_blocks(page)))
    return [((page.parent / target).resolve() if target else page, anchor) for target, anchor in found]


def anchors(page: Path) -> set[str]:
    """As GitHub derives them from headings: lower case, no punctuation, hyphens for spaces."""
    headings = re.findall(r"^#+ (.*)$", outside_code_blocks(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_and_anchors_resolve() -> None:
    found = [(page, target, anchor) for page in PAGES for target, anchor in links(page)]
    assert len(found) > 300
    broken = [
        f"{page.relative_to(REPOSITORY)} links to {target.name}#{anchor}"
        for page, target, anchor in found
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert not broken, "\n".join(broken)


def test_pages_that_errors_logs_and_comments_name_exist() -> None:
    sources = [*source_files(), *source_files("*.tmpl"), *source_files("*.js")]
    sources += [path for path in REPOSITORY.glob("deploy/**/*") if path.is_file()]
    named = {found for path in sources for found in re.findall(r"(docs/[\w/-]+\.md)#?([\w-]*)", path.read_text())}
    assert len(named) > 30
    broken = [
        (page, anchor)
        for page, anchor in named
        if not (REPOSITORY / page).exists() or (anchor and anchor not in anchors(REPOSITORY / page))
    ]
    assert broken == []


def test_no_guide_repeats_a_heading() -> None:
    guides = [page for page in PAGES if "reference" not in page.parts and page.name != "CHANGELOG.md"]
    headings = {page: re.findall(r"(?m)^#+ (.*)$", outside_code_blocks(page)) for page in guides}
    assert [page for page, found in headings.items() if len(found) != len(set(found))] == []


def test_index_lists_every_page() -> None:
    assert set(PAGES) - {target for target, _ in links(INDEX)} == {INDEX}


def test_site_navigation_lists_every_page() -> None:
    navigation = str(tomllib.loads(CONFIG.read_text(encoding="utf-8"))["project"]["nav"])
    assert sorted(REPOSITORY / name for name in re.findall(r"[\w/-]+\.md", navigation)) == PAGES


class References(HTMLParser):
    """The URLs that a page links to, and those that a browser loads with it."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.linked: set[str] = set()
        self.loaded: set[str] = set()
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        (self.linked if tag == "a" else self.loaded).update(
            url for name, url in attrs if name in ("href", "src") and url
        )


@pytest.mark.long
def test_site_builds_with_every_linked_file_and_loads_nothing_from_other_hosts(tmp_path: Path) -> None:
    """The builder checks links and anchors between pages, but not links to other files."""
    pytest.importorskip("zensical", reason="needs zensical (the dev extra)")
    for name in ("docs", "deploy", *SOURCE_FOLDERS, "tests"):
        shutil.copytree(
            REPOSITORY / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__", "node_modules")
        )
    for path in [CONFIG, *REPOSITORY.glob("*.md")]:
        shutil.copy(path, tmp_path)
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, re.sub(r"\x1b\[[\d;]*m", "", done.stdout + done.stderr)

    site = tmp_path / "site"
    built = list(site.rglob("index.html"))
    assert len(built) == len(PAGES)
    problems = []
    for page in built:
        address, found = f"/{page.relative_to(site).as_posix()}", References(page.read_text(encoding="utf-8"))
        problems += [f"{address} loads {url}" for url in found.loaded if urlsplit(url).netloc]
        for url in (urlsplit(urljoin(address, each)) for each in found.linked | found.loaded):
            target = site / unquote(url.path).lstrip("/")
            if not url.netloc and not target.is_file() and not (target / "index.html").is_file():
                problems.append(f"{address} links to {url.path}, which is a directory or is excluded by {CONFIG.name}")
    assert not problems, "\n".join(problems)
