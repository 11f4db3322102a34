"""Recognizes a configuration file by its name. Each store's client imports this, so it must not load any settings."""

from __future__ import annotations

from typing import Final

from trimaran.file_status import is_dir, seems

YAML_SUFFIXES: Final = (".yaml", ".yml")


def has_config_name(path: str) -> bool:
    """Whether the path is named like a configuration file, and is not an existing directory."""
    return path.endswith((".toml", *YAML_SUFFIXES)) and not seems(is_dir, path)
