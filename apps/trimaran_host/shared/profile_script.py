"""Reads the variables in a profile's shell script, without running it.

Invariant: a program reaches the same store, as the same user, as a shell that loads the script. So a line that could
change that, and is not a plain assignment, is refused. Other lines are skipped. This catches mistakes, not tricks.
"""

from __future__ import annotations

import math
import os
import re
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final

import trimaran

ENDPOINTS: Final = "ETCDCTL_ENDPOINTS"
_USED: Final = "ETCDCTL_(?:ENDPOINTS|CACERT|CERT|KEY)"
#: Commands log in or find their store with these too, but a profile does not.
_UNUSED: Final = "ETCDCTL_(?:USER|PASSWORD|AUTH_JWT_TOKEN|DISCOVERY_SRV)"
_ASSIGNMENT: Final = re.compile(rf"^[ \t]*(?:export[ \t]+)?({_USED})=(.*)$", re.MULTILINE)
#: The next three match a line's words, joined by spaces.
_UNSET: Final = re.compile(r"unset( -v)?( \w+)+")
_HARMLESS: Final = re.compile(rf"export( {_USED})+|(export )?{_UNUSED}=")
#: Any mention of a variable, except as $NAME or ${NAME} to read it. ${NAME:=value} assigns.
_CHANGE: Final = re.compile(rf"(?<![\w${{])({_USED}|{_UNUSED})\b|\{{({_USED}|{_UNUSED}):?=")
#: The script sets this variable to its own folder.
_OWN_FOLDER: Final = re.compile(r"^\$(trimaran_profile|\{trimaran_profile\})/")
_FINDS_FOLDER: Final = "BASH_SOURCE"
#: The shell's words that open and close a compound command, and all those after which a command begins.
_OPENING: Final = frozenset({"if", "case", "for", "while", "until", "{"})
_CLOSING: Final = frozenset({"fi", "esac", "done", "}"})
_CONTINUING: Final = frozenset({"&&", "||", "|"})
_BEFORE_COMMAND: Final = _OPENING | _CONTINUING | {";", ";;", "&", ")", "()", "!", "then", "else", "elif", "do"}


def sets_endpoints(text: str) -> bool:
    return ENDPOINTS in dict(_ASSIGNMENT.findall(text))


def variables_of(file: Path, text: str) -> dict[str, str]:
    """The endpoints and files that the script sets, by variable. Raises ConfigError."""
    script = _Script()
    for number, line in enumerate(text.split("\n"), 1):
        try:
            script.read(line)
        except ValueError as error:  # the line is not quoted, because it may have a password
            raise trimaran.ConfigError(f"{file}:{number}: this file is parsed, not run, so {error}") from error
    return script.values


class _Script:
    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        #: How many compound commands are open; infinite once the shell may skip any later line.
        self._depth = 0.0
        self._is_continued = False
        self._has_found_folder = False

    def read(self, line: str) -> None:
        """Raises ValueError, worded to follow "so"."""
        is_always_run = self._depth == 0 and not self._is_continued
        if assignment := _ASSIGNMENT.match(line):
            name, rest = assignment.groups()
            if not is_always_run:
                raise ValueError(f"{name} must be set where the shell cannot skip it: move it up")
            self.values[name] = _value(name, rest)
            return
        try:
            words = _words(line)
        except ValueError:  # a quote or a backslash continues on the next line
            words = line.split()
            self._depth = math.inf
        plain = " ".join(words)
        if is_always_run and _UNSET.fullmatch(plain):
            self.values = {name: value for name, value in self.values.items() if name not in words}
        elif words and not _HARMLESS.fullmatch(plain):
            self._refuse_change(plain)
            self._follow(words)

    def _refuse_change(self, plain: str) -> None:
        if change := _CHANGE.search(plain):
            name = change[1] or change[2]
            if re.fullmatch(_USED, name):
                raise ValueError(f"{name} must be set on a line of its own, as in export {name}=VALUE")
            raise ValueError(f"{name} would apply only in a shell: remove it; a program logs in with client_options")
        if "trimaran_profile=" in plain:
            if self._has_found_folder:
                raise ValueError("trimaran_profile is always its own folder: remove this line")
            self._has_found_folder = _FINDS_FOLDER in plain

    def _follow(self, words: list[str]) -> None:
        commands = [word for before, word in zip([";", *words], words, strict=False) if before in _BEFORE_COMMAND]
        for command in commands:
            if command in (".", "source", "eval"):
                raise ValueError(f"`{command}` could give a shell other settings than a program: remove it")
            if command in ("return", "exit"):
                self._depth = math.inf
            self._depth += (command in _OPENING) - (command in _CLOSING)
        if words[0] == "function" and "{" in words and "{" not in commands:
            self._depth += 1
        if "<<" in words:  # a here-document
            self._depth = math.inf
        self._is_continued = words[-1] in _CONTINUING


def _words(line: str) -> list[str]:
    """Split a line into words and operators, without quotes and comments. Raises ValueError if it is incomplete."""
    if comment := re.search(r"(^|\s)#", line):
        with suppress(ValueError):  # otherwise the # is inside quotes
            return _words(line[: comment.start()])
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.commenters = ""  # it would also take the # of ${#list} for a comment
    return list(lexer)


def _value(name: str, rest: str) -> str:
    with suppress(ValueError):  # an unclosed quote, or several words
        [word] = _words(rest.rstrip().removesuffix(";")) or [""]
        if not re.search("[$`]", value := _OWN_FOLDER.sub("", word)):
            return os.path.expanduser(value)
    raise ValueError(f"{name} must have a plain value, without variables or commands")
