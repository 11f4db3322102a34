"""Measures the built-in auth plugins: `python -m tests.plugins.auth.bench`. Prints median times of one thread."""

from __future__ import annotations

import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import trimaran_argon2
import trimaran_jwt
import trimaran_simple
from tests.plugins.auth.asking import asked
from tests.plugins.auth.keys import key_files
from trimaran.hooks.auth import AuthPlugin, Tokens
from trimaran_jwt.options import METHODS

_HASHES = 9
_BATCHES = 25


def _median_us(call: Callable[[], object], times: int) -> float:
    taken = []
    for _ in range(_BATCHES):
        begun = time.perf_counter()
        for _ in range(times):
            call()
        taken.append((time.perf_counter() - begun) / times)
    return statistics.median(taken) * 1e6


def _passwords(limits: str) -> None:
    """Runs in its own process, so that the process's peak memory is the hash's."""
    before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    plugin = trimaran_argon2.trimaran_auth()
    assert plugin.open_passwords is not None
    passwords = plugin.open_passwords(asked(plugin, opslimit=limits, memlimit=limits))
    kept = passwords.hash(b"secret")
    taken: dict[str, list[float]] = {"hash": [], "verify, right": [], "verify, wrong": []}
    calls: list[tuple[str, Callable[[], object]]] = [
        ("hash", lambda: passwords.hash(b"secret")),
        ("verify, right", lambda: passwords.verify(kept, b"secret")),
        ("verify, wrong", lambda: passwords.verify(kept, b"wrong")),
    ]
    for _ in range(_HASHES):
        for name, call in calls:
            begun = time.perf_counter()
            call()
            taken[name].append(time.perf_counter() - begun)
    peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib
    figures = ", ".join(f"{name} {statistics.median(each) * 1e3:.0f} ms" for name, each in taken.items())
    print(f"argon2 {limits}: {figures}, {peak_kib / 1024:.0f} MiB")  # noqa: T201


def _tokens(plugin: AuthPlugin, **options: Any) -> Tokens:
    assert plugin.open_tokens is not None
    return plugin.open_tokens(asked(plugin, **options))


def _simple() -> None:
    tokens = _tokens(trimaran_simple.trimaran_auth())
    issue = _median_us(lambda: tokens.issue("alice", 7), 100)
    token = tokens.issue("alice", 7)
    known = _median_us(lambda: tokens.resolve(token), 2000)
    unknown = _median_us(lambda: tokens.resolve("x" * 43), 2000)
    print(f"simple: issue {issue:.1f} us, resolve {known:.1f} us, unknown {unknown:.1f} us")  # noqa: T201


def _jwt(folder: Path, method: str) -> None:
    tokens = _tokens(trimaran_jwt.trimaran_auth(), sign_method=method, priv_key=str(key_files(folder, method)[0]))
    issue = _median_us(lambda: tokens.issue("alice", 7), 20)
    token = tokens.issue("alice", 7)
    again = _median_us(lambda: tokens.resolve(token), 2000)

    def first() -> None:
        tokens.forget_all()
        tokens.resolve(token)

    seen = _median_us(first, 50)
    # Change a character in the middle of the signature, where every character is valid.
    forged = token[:-20] + ("A" if token[-20] != "A" else "B") + token[-19:]
    refused = _median_us(lambda: tokens.resolve(forged), 50)
    print(  # noqa: T201
        f"jwt {method}: issue {issue:.0f} us, resolve first {seen:.0f} us, again {again:.1f} us, "
        f"forged {refused:.0f} us, {len(token)} characters"
    )


def main() -> None:
    if sys.argv[1:]:
        _passwords(sys.argv[1])
        return
    for limits in ("interactive", "moderate"):
        subprocess.run([sys.executable, "-m", "tests.plugins.auth.bench", limits], check=True)
    _simple()
    with tempfile.TemporaryDirectory() as folder:
        for method in METHODS:
            _jwt(Path(folder), method)


if __name__ == "__main__":
    main()
