"""Shows each class once in the reference. If several modules export it, the later entries link to the first."""

from __future__ import annotations

import posixpath
import re

#: A heading, the class's declaration with its first paragraph, and the rest of the entry, which includes deeper headings.
_CLASS = re.compile(
    r"(?ms)^(?P<level>#{2,}) `(?P<name>[\w.]+)`\n\n(?P<start>```python\n(?:@dataclass\n)?class .*?^```\n(?:\n[^#\n]+)?)"
    r".*?(?=^(?!(?P=level)#)#{2,} |\Z)"
)


def without_repeats(pages: dict[str, str]) -> dict[str, str]:
    first: dict[str, tuple[str, str]] = {}

    def entry(page: str, found: re.Match[str]) -> str:
        if found["start"] not in first:
            first[found["start"]] = page, found["name"]
            return found[0]
        other, name = first[found["start"]]
        target = f"{posixpath.relpath(other, posixpath.dirname(page))}#{name.replace('.', '').lower()}"
        return f"{found['level']} `{found['name']}`\n\nSee [`{name}`]({target}).\n\n"

    return {page: _CLASS.sub(lambda found, page=page: entry(page, found), text) for page, text in pages.items()}
