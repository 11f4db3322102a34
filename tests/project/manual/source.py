"""The source code as griffe reads it. Nothing is imported, because compiled modules have no docstrings."""

from __future__ import annotations

import functools

import griffe

from tests.build import IMPORT_DIRS, REPOSITORY


@functools.cache
def _loader() -> griffe.GriffeLoader:
    folders = [REPOSITORY / folder for folder in IMPORT_DIRS]
    return griffe.GriffeLoader(search_paths=folders, allow_inspection=False)


def find(path: str) -> griffe.Object:
    """The definition of a dotted name, after following imports."""
    loader, package = _loader(), path.partition(".")[0]
    if package not in loader.modules_collection:
        loader.load(package, try_relative_path=False)
    found = loader.modules_collection[path]
    return find(found.target_path) if found.is_alias else found


def documentation(definition: griffe.Object) -> str:
    """The docstring, or the `#:` comment above an attribute."""
    if definition.docstring is not None:
        return definition.docstring.value
    if not definition.is_attribute or not definition.lineno:
        return ""
    above = definition.module.lines[: definition.lineno - 1]
    comment: list[str] = []
    while above and above[-1].strip().startswith("#:"):
        comment.insert(0, above.pop().strip().removeprefix("#:").strip())
    return " ".join(comment)
