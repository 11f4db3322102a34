"""The keys that a command is for: `key [range_end]`, `--prefix`, `--from-key`, as in etcdctl's get, del and role."""

from __future__ import annotations

import os

from trimaran.api.keyrange import END_OF_KEYS, prefix_range
from trimaran_cli.ctl.exits import bad_args


def key_bytes(word: str) -> bytes:
    """The bytes of an argument, even if it is not valid text."""
    return os.fsencode(word)


def key_range(words: tuple[str, ...], *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the end, which is empty for a single key. More than two words are ignored, as in etcdctl."""
    if prefix and from_key:
        bad_args("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    key = key_bytes(words[0])
    if len(words) > 1:
        if prefix or from_key:
            bad_args("too many arguments, only accept one argument when `--prefix` or `--from-key` is set")
        return key, key_bytes(words[1])
    if from_key or (prefix and not key):
        return key or b"\0", END_OF_KEYS
    return (key, prefix_range(key).end) if prefix else (key, b"")


def one_key(command: str, words: tuple[str, ...], *, prefix: bool) -> bytes:
    """The argument of a command that takes `KEY [--prefix]`."""
    if len(words) != 1:
        bad_args(f"{command} needs one argument: a key, or with --prefix a prefix")
    if not words[0] and not prefix:
        bad_args("the key is empty: add --prefix to match all keys")
    return key_bytes(words[0])
