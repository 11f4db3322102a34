"""`python tests/lowest.py`: print pip constraints that pin each dependency to its lower bound in pyproject.toml.

An exact pin fails on a bound that was never released or that conflicts with another one. A resolver that prefers low
versions would silently pick a higher one. Uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).resolve().parent.parent / "pyproject.toml"
#: The linters and the long tests' clients run at their newest versions only.
_UNPINNED_EXTRAS = ("dev",)
_BOUNDED = re.compile(r"(?P<name>[\w.-]+)(\[[\w,-]+\])?>=(?P<version>[\w.]+)(,<[\w.]+)?(;.*)?")


def constraints(pyproject: str) -> list[str]:
    """Raises ValueError for a requirement that is not of the form NAME>=VERSION, with an optional upper bound."""
    project = tomllib.loads(pyproject)["project"]
    requirements = list(project["dependencies"])
    for extra, listed in project["optional-dependencies"].items():
        if extra not in _UNPINNED_EXTRAS:
            requirements += listed
    return [_pin(requirement) for requirement in requirements if not requirement.startswith(f"{project['name']}[")]


def _pin(requirement: str) -> str:
    match = _BOUNDED.fullmatch(requirement)
    if match is None:
        raise ValueError(f"cannot find the lower bound of {requirement!r}: write it as NAME>=VERSION")
    return f"{match['name']}=={match['version']}"


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in constraints(PYPROJECT.read_text()))
