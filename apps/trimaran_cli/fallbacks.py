"""Fallbacks: variables with which an image or a Compose file replaces the defaults of a member's addresses and paths.

They rank below every other source. A fallback is written for a member without other settings, so this module also
decides when one does not fit those that were given. Settings are named by their keywords.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from trimaran.failures import reason_of
from trimaran.file_status import is_file
from trimaran.node import ConfigError
from trimaran_cli.protections import is_plain

PREFIX: Final = "TRIMARAN_FALLBACK_"
#: The settings that have a fallback, by its variable.
VARIABLES: Final = {
    PREFIX + name.upper(): name
    for name in (
        "data_dir",
        "listen_client_urls",
        "advertise_client_urls",
        "listen_peer_urls",
        "initial_cluster",
        "initial_cluster_state",
        "initial_cluster_token",
    )
}
#: The settings that ask for TLS on a listener.
_TLS: Final = {
    "listen_client_urls": ("cert_file", "auto_tls", "client_cert_auth", "trusted_ca_file"),
    "listen_peer_urls": ("peer_cert_file", "peer_auto_tls", "peer_client_cert_auth", "peer_trusted_ca_file"),
}


def applicable(given: Collection[str]) -> dict[str, str]:
    """The variables that apply, by setting. `given` are the settings that have a value from another source."""
    found = {name: variable for variable, name in VARIABLES.items() if os.environ.get(variable) and name not in given}
    if "listen_client_urls" in given:
        found.pop("advertise_client_urls", None)  # it has the scheme and port of the fallback listener
    return found


def check_listeners(applied: Collection[str], values: Mapping[str, Any]) -> None:
    """Raises ConfigError if a fallback would listen without TLS although other settings ask for it."""
    for listener, names in _TLS.items():
        asking = next((name for name in names if values[name]), None)
        if asking and listener in applied and (plain := list(filter(is_plain, values[listener]))):
            raise ConfigError(
                f"{_flag(asking)} asks for TLS, but {_flag(listener)} falls back to {plain[0]}, which has none: "
                f"set it, for example to https://{plain[0].partition('://')[2]}"
            )


def check_data_dir(chosen: Path | None) -> None:
    """Raises ConfigError if `chosen` has no member's data, but the fallback has.

    The images of earlier releases overrode the directory in a file or in ETCD_DATA_DIR. After an upgrade, such a member
    would start without its data.
    """
    fallback = os.environ.get(f"{PREFIX}DATA_DIR")
    if fallback and _has_member(Path(fallback)) and not (chosen and _has_member(chosen)):
        raise ConfigError(
            f"--data-dir is {chosen}, which has no member's data, but {fallback} has: pass the flag with the directory "
            "that you want to use"
        )


def _has_member(data_dir: Path) -> bool:
    try:
        return is_file(data_dir / "member")
    except PermissionError:  # this user's member cannot have run there
        return False
    except OSError as error:
        raise ConfigError(f"data directory {data_dir} cannot be read: {reason_of(error)}") from error


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"
