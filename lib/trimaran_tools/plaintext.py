"""Keeps encrypted data from being restored in clear text unasked."""

from __future__ import annotations

from trimaran.hooks.loader import Plugins
from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.inventory import encrypting_wrappers
from trimaran_tools.snapshot_file import RestoreError


def require_encrypted(target: NodeConfig, plugins: Plugins, source: object, advice: str) -> None:
    """For an encrypted `source`: raise RestoreError unless `target` encrypts too. Also raises PluginError."""
    if not encrypting_wrappers(target, plugins):
        raise RestoreError(f"{source} is encrypted, but its data would be stored in clear text: {advice}")
