"""Recognizes a configuration file by its name. Each store's client imports this, so it must not load any settings."""

from __future__ import annotations

import os
from typing import Final

YAML_SUFFIXES: Final = (".yaml", ".yml")


def has_config_name(path: str) -> bool:
    """Whether the path is named like a configuration file, and is not an existing directory."""
    return path.endswith((".toml", *YAML_SUFFIXES)) and not os.path.isdir(path)
