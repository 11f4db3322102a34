"""The constraints for the run with the lowest dependency versions."""

from __future__ import annotations

import pytest

from tests.lowest import PYPROJECT, constraints

PROJECT = """
[project]
name = "own"
dependencies = [{dependency!r}]

[project.optional-dependencies]
database = ["driver[binary]>=3.2.1", "own[other]"]
dev = ["linter==1.*"]
"""


def test_dependencies_and_extras_are_pinned_to_their_lower_bounds() -> None:
    assert constraints(PROJECT.format(dependency="a-library>=0.29")) == ["a-library==0.29", "driver==3.2.1"]


@pytest.mark.parametrize("dependency", ["library", "library>1", "library<2"])
def test_a_dependency_without_a_lower_bound_is_an_error(dependency: str) -> None:
    with pytest.raises(ValueError, match=f"cannot find the lower bound of '{dependency}'"):
        constraints(PROJECT.format(dependency=dependency))


def test_every_dependency_of_this_project_has_a_lower_bound() -> None:
    assert any(pin.startswith("trio==") for pin in constraints(PYPROJECT.read_text()))
