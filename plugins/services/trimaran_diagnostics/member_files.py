"""Summarizes the files in a member's folder from `trimaran cluster init`, without their secrets.

A member reports its own, and the `cluster` commands compare that with the summary of the master copy.
"""

from __future__ import annotations

import hashlib
import json
import tomllib
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from trimaran.file_status import exists
from trimaran.hooks.transport import TransportError
from trimaran.node import NodeConfig
from trimaran_support import revoked_keys
from trimaran_support.text import text_of
from trimaran_support.tls import TlsFileError, read_revoked

#: The facts about each file, by its path in the folder.
Summary = dict[str, list[str]]

CONFIG_FILE: Final = "member.toml"
#: Begins the fact for a revoked certificate or key.
REVOKES: Final = "revokes "
UNREADABLE: Final = "is missing or damaged"


def summarize(config: NodeConfig) -> Summary:
    """Empty for a member without such a folder. Relative paths begin at the working directory."""
    clients, peers = config.client_tls, config.peer_tls
    if not clients.trusted_ca_file:
        return {}
    folder = Path(clients.trusted_ca_file).absolute().parent
    with suppress(OSError):  # the summary then reports the file as unreadable
        if not exists(folder / CONFIG_FILE):
            return {}
    readers: dict[str | Path, Callable[[Path], list[str]]] = {
        folder / CONFIG_FILE: _members,
        folder / revoked_keys.FILE_NAME: _revoked_keys,
        config.plugin_options.get("authorizer.policy", {}).get("file", ""): _policy,
        config.plugin_options.get("frontend.etcd", {}).get("client_crl_file", ""): _revoked,
        peers.crl_file: _revoked,
    }
    for tls in (clients, peers):
        readers |= {tls.cert_file: _certificates, tls.trusted_ca_file: _certificates}
    summary = {}
    for name, read in readers.items():
        if name and (path := Path(name).absolute()).parent == folder:
            try:
                summary[path.name] = sorted(read(path))
            except (OSError, ValueError, TlsFileError, TransportError, AttributeError):
                summary[path.name] = [UNREADABLE]  # the error's text could quote a secret
    return summary


def _members(path: Path) -> list[str]:
    tables = tomllib.loads(text_of(path.read_bytes())).get("members", {})
    return [
        f"lists {name} at {table[key]}"
        for name, table in tables.items()
        for key in table.keys() & {"client-urls", "peer-urls"}
    ]


def _policy(path: Path) -> list[str]:
    rules = json.dumps(tomllib.loads(text_of(path.read_bytes())), sort_keys=True, default=str)
    return [f"has the digest {hashlib.sha256(rules.encode()).hexdigest()[:16]}"]


def _certificates(path: Path) -> list[str]:
    from cryptography import x509

    found = x509.load_pem_x509_certificates(path.read_bytes())
    return [f"has {each.serial_number:x}, valid until {each.not_valid_after_utc:%Y-%m-%d}" for each in found]


def _revoked(path: Path) -> list[str]:
    return [f"{REVOKES}{serial:x}" for serial in read_revoked("", str(path))]


def _revoked_keys(path: Path) -> list[str]:
    return [REVOKES + key for key in revoked_keys.read_revoked_keys(path)]
