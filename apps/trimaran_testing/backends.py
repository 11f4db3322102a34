"""A pytest plugin that selects the storage for tests. Load it with `-p trimaran_testing.backends`.

`--trimaran-storage NAME` and `--trimaran-log-storage NAME` select installed plugins, `--trimaran-wrappers NAMES`
wraps them, and `--trimaran-plugin-option KIND.NAME.OPTION=VALUE` gives them options. They apply to
trimaran_testing.test_kernel and to the node of the fixtures (trimaran_testing.fixtures), so a program's own tests can
run with any storage too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from trimaran_settings.model import NodeSettings

STORAGE_OPTION = "--trimaran-storage"
LOG_OPTION = "--trimaran-log-storage"
WRAPPERS_OPTION = "--trimaran-wrappers"
PLUGIN_OPTION = "--trimaran-plugin-option"


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("trimaran")
    group.addoption(STORAGE_OPTION, metavar="NAME", help="the storage plugin for the state of test nodes")
    group.addoption(LOG_OPTION, metavar="NAME", default="", help="the storage plugin for their log")
    group.addoption(WRAPPERS_OPTION, metavar="NAMES", default="", help="comma-separated wrappers of their storage")
    group.addoption(PLUGIN_OPTION, metavar="KIND.NAME.OPTION=VALUE", action="append", help="an option of a plugin")


def chosen(config: pytest.Config, otherwise: str) -> tuple[str, str]:
    """The plugins for the state and the log; `otherwise` if none was selected, or if this plugin is not loaded."""
    return config.getoption(STORAGE_OPTION, None) or otherwise, config.getoption(LOG_OPTION, "") or ""


def chosen_settings(config: pytest.Config, otherwise: str) -> NodeSettings:
    """All that the options select, as keywords of `open_node`."""
    storage, log_storage = chosen(config, otherwise)
    return {
        "storage": storage,
        "log_storage": log_storage,
        "wrappers": config.getoption(WRAPPERS_OPTION, "") or (),
        "plugin_option": config.getoption(PLUGIN_OPTION, None) or (),
    }
