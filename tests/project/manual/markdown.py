"""Markdown for the generated reference: tables, and docstrings as prose."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Iterator, Sequence

_CODE_SPAN = re.compile(r"(`[^`]+`)")
_SECTION = re.compile(r"(Attributes|Args|Raises|Returns):")
_ITEM = re.compile(r"\s*([-*]|\d+\.) ")


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = ["| " + " | ".join(" ".join(cell.split()) for cell in row) + " |" for row in [header, *rows]]
    return "\n".join([lines[0], "|" + "---|" * len(header), *lines[1:]])


def code(value: object) -> str:
    return f"`{value}`" if value not in (None, "") else ""


def fenced(text: str, language: str = "text") -> str:
    return f"```{language}\n{text}\n```"


def escaped(text: str) -> str:
    """Plain text in which only `code spans` are Markdown."""
    parts = _CODE_SPAN.split(text)
    parts[::2] = [_escape(part) for part in parts[::2]]
    return "".join(parts)


def _escape(text: str) -> str:
    text = re.sub(r"(?<![\w-])--[a-z][\w-]*[a-z](=\w+)?", r"`\g<0>`", text).replace("<", "&lt;")
    return re.sub(r"\||(?<![*\n])\*(?!\*)|\b_(?=\w)|\[(?=[^\]]*\][\[(])", r"\\\g<0>", text)


def prose(docstring: str) -> str:
    """Indented paragraphs become code blocks, and Google-style sections become lists."""
    docstring = re.sub(r"(^| )Source: .*(\n.+)*", "", docstring, flags=re.MULTILINE)
    blocks: list[str] = []
    for paragraph in re.split(r"\n\s*\n", docstring.strip("\n")):
        if paragraph.strip():
            blocks += _blocks(paragraph.rstrip().splitlines())
    return "\n\n".join(blocks).replace("```\n\n```text\n", "\n")


def _blocks(lines: list[str]) -> Iterator[str]:
    if lines[0] == "\b":  # click's mark for a paragraph that keeps its lines
        yield fenced(textwrap.dedent("\n".join(lines[1:])))
    elif lines[0].startswith(">>> "):
        yield fenced("\n".join(lines).replace("  # doctest: +SKIP", ""), "pycon")
    elif _SECTION.fullmatch(lines[0]):
        yield lines[0]
        entries = re.split(r"\n(?=\w[\w, ]*: )", textwrap.dedent("\n".join(lines[1:])))
        yield _items(re.sub(r"^(\w[\w, ]*): ", r"`\1`: ", entry) for entry in entries)
    elif _ITEM.match(lines[0]):
        yield _items(re.split(r"(?:^|\n)\s*(?:[-*]|\d+\.) ", "\n".join(lines))[1:], lines[0].strip()[0].isdigit())
    elif lines[0].startswith("  "):
        yield fenced("\n".join(line.removeprefix("    ") for line in lines))
    else:
        end = next((at for at, line in enumerate(lines) if _ITEM.match(line) or _SECTION.fullmatch(line)), len(lines))
        yield escaped("\n".join(line.strip() for line in lines[:end]))
        if lines[end:]:
            yield from _blocks(lines[end:])


def _items(items: Iterable[str], numbered: bool = False) -> str:
    marker = "1." if numbered else "-"
    return "\n".join(f"{marker} {escaped(' '.join(item.split()))}" for item in items)
