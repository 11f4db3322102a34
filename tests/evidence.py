"""A pytest plugin that keeps the files of a failed test, and adds the end of each log to its report.

pytest itself keeps `tmp_path`. Any other temporary directory that has logs must come from `scratch`.
"""

import os
import shutil
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.build import REPOSITORY
from tests.servers import log_tail, running_server_logs

#: Scratch directories: those in use, those of them that a failure has affected, and those that the current test has left.
_in_use = set()
_affected = set()
_left = set()


@contextmanager
def scratch(prefix, parent):
    """A temporary directory that is not removed if the block raises, or if a test fails while it is in use."""
    directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    _in_use.add(directory)
    try:
        yield directory
    except (Exception, pytest.fail.Exception):
        _affected.add(directory)
        raise
    finally:
        _in_use.remove(directory)
        if directory in _affected:
            _left.add(directory)
            sys.stderr.write(f"kept after a failure: {directory}\n")
        else:
            shutil.rmtree(directory, ignore_errors=True)


def real_disk(prefix):
    """A scratch directory on the disk that the checkout is on: /tmp may be a tmpfs, which hides what a real disk does."""
    parent = REPOSITORY / ".pytest_cache"
    parent.mkdir(exist_ok=True)
    return scratch(prefix, parent)


def logs(*directories):
    """(title, last lines) for the log of each running server, and each log in these and the scratch directories."""
    paths = running_server_logs()
    for directory in (*_in_use, *_left, *directories):
        for folder, _, names in os.walk(directory):  # unlike rglob, it skips a folder that a running server removes
            paths.update(Path(folder, name) for name in names if name.endswith(".log"))
    return [(f"end of {path}", log_tail(path)) for path in sorted(paths) if path.is_file()]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if report.failed:
        _affected.update(_in_use)
        tmp_path = (getattr(item, "funcargs", None) or {}).get("tmp_path")
        report.sections += logs(*filter(None, [tmp_path]))
    return report


def pytest_runtest_logstart():
    _left.clear()
