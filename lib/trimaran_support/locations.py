"""URLs and paths as people type them: finds typing errors that would create a local directory.

The messages do not repeat the text, because a URL may contain a password.
"""

from __future__ import annotations

import os
import re
import threading
from pathlib import PurePath
from typing import Final

from trimaran.file_status import exists, lexists, seems

_RESOLVE_S: Final = 2.0
_QUOTES: Final = "\"'`\u2018\u2019\u201c\u201d\u201e\u00ab\u00bb"
_SCHEME: Final = re.compile(r"([a-z][a-z0-9+.-]*)://", re.IGNORECASE)
#: Such as s3:/bucket, s3//bucket, s3;//bucket, url=s3://bucket and user@host:/path.
_LIKE_A_URL: Final = re.compile(r"[^/]*:[/\\]|s3:|arn:aws|(s3|https?);?//", re.IGNORECASE)
_VARIABLE: Final = re.compile(
    r"\$\{[^}]+\}|\$\(\w[^)]*\)|\{\{[^}]+\}\}"  # ${NAME}, Kubernetes' $(NAME) and a template's {{ name }}
    r"|(?<![^/])\$[A-Za-z_]\w+(?![^/])"  # $name as a whole component
    r"|(?<![^\W_])(?<! )\$[A-Z_][A-Z0-9_]+\b"  # etcd-$NAME, but not Outer$INNER or "in $USD"
    r"|%(?![0-9A-F]{2}%)[A-Z_][A-Z0-9_]+%"  # %NAME%, but not a URL's escapes such as %C3%A9
)


def has_variable(text: str) -> bool:
    """Whether it has something like ${NAME}, which a shell or a template should have replaced."""
    return _VARIABLE.search(text) is not None


def unexpanded_variable(path: str) -> str | None:
    """What is wrong with a path that has a variable, unless the file or directory with that name exists."""
    for found in _VARIABLE.finditer(path):
        if not seems(lexists, os.path.expanduser(path[: found.end()] + path[found.end() :].partition("/")[0])):
            return "it has a variable that was not expanded: write its value, or create the path if that is its name"
    return None


def stray_characters(text: str) -> str | None:
    """What is wrong with the ends of a URL or path, if anything. An env file may pass on quotes and line endings."""
    ends = text[:1] + text[-1:]
    if any(char in _QUOTES for char in ends):
        return "it begins or ends with a quote, which is taken literally: remove the quotes"
    if any(char.isspace() or char in "\ufeff\u200b" for char in ends):
        return "it begins or ends with a space or an invisible character: remove that"
    return None


def path_mistake(text: str) -> str | None:
    """Why the text is probably not meant as a local path. For a directory with such a name, write ./NAME/."""
    if not text:
        return "it is empty"
    if scheme := _SCHEME.match(text):
        return f"the scheme {scheme[1]!r} is not supported here"
    like_a_url = "it looks like a mistyped URL; begin it with ./ if it is a local path"
    return stray_characters(text) or (
        like_a_url if _LIKE_A_URL.match(os.path.splitdrive(text)[1]) else unexpanded_variable(text)
    )


def expand_once(path: str | os.PathLike[str]) -> str:
    """Expand a leading `~`, for a path that may be expanded again: ./~/x becomes absolute, because Path drops the dot."""
    text = os.fspath(path)
    if text.startswith("~"):
        return os.path.expanduser(text)
    return os.path.abspath(text) if str(PurePath(text)).startswith("~") else text


def joined(directory: str, path: str) -> str:
    """A leading `..` is applied to `directory`, which then need not exist. Links stay: a renewal may replace them."""
    parts = PurePath(path).parts
    while parts[:1] == ("..",) and os.path.isabs(directory):
        directory, parts = os.path.dirname(directory), parts[1:]
    return os.path.join(directory, *parts)


def without_links(path: str) -> str:
    """Resolve the links in an absolute path, so that it stays valid if one of them is deleted.

    A dangling link stays: it may lead to a volume that is not mounted, whose directory must not be created elsewhere.
    A file system that hangs, such as a dead NFS mount, delays the caller only briefly, and then the path is unchanged.
    """
    results = [path]

    def resolve() -> None:
        whole = PurePath(path)
        existing = next((each for each in (whole, *whole.parents) if seems(exists, each)), whole)
        results.append(str(PurePath(os.path.realpath(existing), whole.relative_to(existing))))

    thread = threading.Thread(target=resolve, name="trimaran-links", daemon=True)
    thread.start()
    thread.join(_RESOLVE_S)
    return results[-1]
