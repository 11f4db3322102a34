"""A pytest plugin that selects the storage for tests. Load it with `-p trimaran_testing.backends`.

`--trimaran-storage NAME` and `--trimaran-log-storage NAME` select installed plugins. They apply to
trimaran_testing.test_kernel and to the node of the fixtures (trimaran_testing.fixtures), so a program's own tests can
run with any storage too.
"""

from __future__ import annotations

import pytest

STORAGE_OPTION = "--trimaran-storage"
LOG_OPTION = "--trimaran-log-storage"


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("trimaran")
    group.addoption(STORAGE_OPTION, metavar="NAME", help="the storage plugin for the state of test nodes")
    group.addoption(LOG_OPTION, metavar="NAME", default="", help="the storage plugin for their log")


def chosen(config: pytest.Config, otherwise: str) -> tuple[str, str]:
    """The plugins for the state and the log; `otherwise` if none was selected, or if this plugin is not loaded."""
    return config.getoption(STORAGE_OPTION, None) or otherwise, config.getoption(LOG_OPTION, "") or ""
