"""Every exception class can cross a process boundary, as in multiprocessing and concurrent.futures."""

import inspect
import pickle
import pkgutil
from datetime import UTC, datetime
from importlib import import_module

import pytest

from tests.build import PACKAGES, REPOSITORY
from trimaran.api.errors import NoLeader, StatusCode
from trimaran_h2.frames import ErrorCode

ARGUMENTS = {
    "int": 7,
    "Path": REPOSITORY,
    "str": "text",
    "str | None": "text",
    "datetime | None": datetime(2026, 3, 14, tzinfo=UTC),
    "bool": True,
    "bytes": b"key",
    "Sequence[bytes]": [b"key"],
    "Exception": KeyError,
    "ApiError": NoLeader,
    "StatusCode": StatusCode.ABORTED,
    "ErrorCode": ErrorCode.CANCEL,
}


def subclasses(parent):
    return {found for child in parent.__subclasses__() for found in (child, *subclasses(child))}


def example(kind):
    if not inspect.isfunction(kind.__init__):
        return kind("text")
    parameters = list(inspect.signature(kind.__init__).parameters.values())[1:]
    return kind(**{parameter.name: ARGUMENTS[parameter.annotation] for parameter in parameters})


@pytest.mark.long
@pytest.mark.source
def test_every_error_survives_pickling():
    for package in PACKAGES:
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if not module.name.endswith(("__main__", "trimaran_django.models")):  # a model needs a project's settings
                import_module(module.name)
    kinds = [kind for kind in subclasses(BaseException) if kind.__module__.startswith("trimaran")]
    assert len(kinds) > 100
    for kind in kinds:
        error = example(kind)
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy)) == (kind, str(error))
        assert {name: getattr(copy, name) for name in vars(error)} == vars(error)
