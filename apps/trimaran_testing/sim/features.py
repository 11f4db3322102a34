"""Turns the features that a run has drawn into the settings of its nodes, and the files that these name."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from trimaran.hooks.transport import scheme_of
from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_testing.sim.access import audit_file, policy
from trimaran_testing.sim.callbacks import CHECKED_PREFIX, VALUE_BYTES_MAX, admission_check, authorizer
from trimaran_testing.sim.links import transport_plugin
from trimaran_testing.sim.plan_types import RunPlan

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

#: The history that automatic compaction keeps, in seconds.
_RETENTION_S: Final = 2.0
_STREAM_AGE_S: Final = 3.0
_SMALL_CACHE_BYTES: Final = 250


class FeatureSettings:
    def __init__(self, plan: RunPlan, folder: Path) -> None:
        self._features = features = plan.features
        self.wrappers = plan.settings.wrappers
        self._options: dict[str, Any] = dict(plan.settings.plugin_options or {})
        self.key_file = folder / "keys"
        self.removed_keys: list[Key] = []
        if features.encrypted:
            key = Key(bytes(KEY_BYTES))
            write_key_file(self.key_file, KeyFile(key, (key,)))
            self.wrappers += ("encrypted",)
            self._options["wrapper.encrypted"] = {"key_file": str(self.key_file)}
        if features.auth:
            self._options["auth.argon2"] = {"opslimit": 1, "memlimit": 8192}
        if plan.weather.has_limits:
            self._options["admission.limits"] = {"prefixes": {CHECKED_PREFIX: {"max_value_bytes": VALUE_BYTES_MAX}}}
        if features.policy:
            (folder / "policy.toml").write_text(policy(auth=features.auth), encoding="ascii")
            self._options["authorizer.policy"] = {"file": str(folder / "policy.toml"), "poll_s": 5.0}

    def settings(self, host: Host) -> dict[str, Any]:
        """Fields of NodeConfig, for the host's present life."""
        features = self._features
        options = {"file": str(audit_file(host)), "on_failure": "refuse" if features.audit_first else "drop"}
        audit = {"observer.audit": options} if features.audit else {}
        weather, urls = host.world.weather, (host.world.peer_url(host.address),)
        callbacks = (authorizer(),) if weather.has_limits else ()
        return {
            "transports": {scheme_of(urls[0]): transport_plugin(host)},
            "listen_peer_urls": urls,
            "initial_advertise_peer_urls": urls,
            "quota_backend_bytes": weather.quota_bytes,
            "auto_disarm_nospace": weather.disarms,
            "auto_compact_when_full": not weather.keeps_history,
            "authorization": (*callbacks, "policy", "rbac") if features.policy else ("rbac",),
            "admission": ("limits", admission_check()) if weather.has_limits else (),
            "observers": ("audit",) if features.audit else (),
            "auto_compaction_retention": _RETENTION_S if features.compaction else 0,
            "stream_max_age_s": _STREAM_AGE_S if features.stream_age else 0.0,
            "value_cache_bytes": _SMALL_CACHE_BYTES if features.small_cache else 0,
            "plugin_options": self._options | audit,
        }
