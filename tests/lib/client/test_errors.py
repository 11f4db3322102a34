"""The names of the errors that a program can catch from its client."""

from __future__ import annotations

import inspect
import subprocess
import sys

from trimaran.api import errors as table
from trimaran_client import LeaseLost, WatchCompacted, errors


def test_every_error_in_the_table_is_exported_by_the_client() -> None:
    public = {
        name for name, value in vars(table).items() if inspect.isclass(value) and value.__module__ == table.__name__
    }
    assert public | {"ConnectionLost", "LeaseLost", "NotSent", "WatchCompacted"} <= set(errors.__all__)
    assert len(public) > len(table.ERRORS) > 60
    for name in public:
        assert getattr(errors, name) is getattr(table, name)


def test_errors_are_importable_from_the_package_and_load_lazily() -> None:
    asked = "import sys, trimaran; assert 'trimaran.api' not in sys.modules; print(trimaran.errors.NoSpace.code.name)"
    assert subprocess.check_output([sys.executable, "-c", asked], text=True) == "RESOURCE_EXHAUSTED\n"


def test_error_is_caught_by_its_base_classes() -> None:
    assert issubclass(LeaseLost, errors.LeaseNotFound)
    assert issubclass(WatchCompacted, errors.Compacted)
    for name in errors.__all__:
        assert name == "StatusCode" or issubclass(getattr(errors, name), errors.ApiError)
