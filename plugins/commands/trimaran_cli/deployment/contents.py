"""The text of every file of a new cluster.

Invariants: access control is in each member's files, not in the store, so it applies from the first request. A member's
folder has no keys but its own, and names its files by relative paths.
"""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from trimaran_cli.deployment.certificates import CERTIFICATE_DAYS, CLIENT, SERVER, Authority, Credential
from trimaran_cli.deployment.plan import CA_FOLDER, CONFIG_FILE, LOOPBACK, PROFILE, Member, url

_POLICY: Final = """\
# Who may do what (docs/access-control.md). A user is the common name in a client certificate.
# Keep this file the same on all members. They load changes without a restart.

[roles.root]
users = ["root"]
admin = true
allow = [{ prefix = "", access = "readwrite" }]

# The continuous backup takes snapshots.
[roles.backup]
users = ["task:backup"]
admin = true

# [roles.app]
# users = ["app"]
# allow = [{ prefix = "app/", access = "readwrite" }]
"""


def cluster_files(directory: Path, members: Sequence[Member], backup_url: str) -> dict[Path, str]:
    """By path within `directory`, with new keys. A member's configuration comes after the files that it names."""
    label, token = secrets.token_hex(4), secrets.token_hex(16)
    clients, peers = Authority(f"trimaran {label} client CA"), Authority(f"trimaran {label} peer CA")
    files = {
        Path(".gitignore"): "# This directory contains private keys and data.\n*\n",
        **_pair(CA_FOLDER / "ca", clients.own),
        **_pair(CA_FOLDER / "peer-ca", peers.own),
        **_pair(PROFILE.parent / "root", clients.issue("root", [CLIENT])),
        PROFILE.parent / "ca.crt": clients.own.certificate,
        PROFILE: _profile(directory.absolute() / PROFILE.parent, members),
    }
    for each in members:
        files |= {
            **_pair(each.folder / "server", clients.issue(each.name, [SERVER], [each.host, "localhost", LOOPBACK])),
            **_pair(each.folder / "peer", peers.issue(each.name, [SERVER, CLIENT], [each.host])),
            each.folder / "ca.crt": clients.own.certificate,
            each.folder / "peer-ca.crt": peers.own.certificate,
            each.folder / "policy.toml": _POLICY,
            each.folder / CONFIG_FILE: _configuration(each, members, token, backup_url),
        }
    return files


def _pair(stem: Path, credential: Credential) -> dict[Path, str]:
    return {stem.with_suffix(".crt"): credential.certificate, stem.with_suffix(".key"): credential.key}


def _configuration(member: Member, members: Sequence[Member], token: str, backup_url: str) -> str:
    tables = "\n".join(_table(each) for each in members)
    return f"""\
# Start this member with `trimaran cluster run FOLDER`, or in this folder with
# `trimaran serve --config-file {CONFIG_FILE}`. `trimaran serve --help` lists all settings.
name = "{member.name}"
data-dir = "data"

# Clients need a certificate from the CA. The policy gives them their permissions.
client-cert-auth = true
trusted-ca-file = "ca.crt"
authorization = "policy"
policy-file = "policy.toml"

# Members have their own CA, so that a client cannot pose as a member.
peer-client-cert-auth = true
peer-trusted-ca-file = "peer-ca.crt"

# These certificates are valid for {CERTIFICATE_DAYS} days. To renew them, see docs/compose.md#certificates.
cert-file = "server.crt"
key-file = "server.key"
peer-cert-file = "peer.crt"
peer-key-file = "peer.key"

# The first start waits for all members. Later, a majority is enough, and a member that has lost its data rejoins.
initial-cluster-state = "auto"
initial-cluster-token = "{token}"

# How far back `trimaran history` and `trimaran revert` can go without the backup.
auto-compaction-retention = "24h"

# The leader archives every change. Use a directory or s3://BUCKET/PREFIX that all members share (docs/backup.md).
backup-url = {json.dumps(backup_url, ensure_ascii=False)}
backup-retention = "7d"

# The members. `name` selects this one's table. Add other settings above this line.
{tables}"""


def _table(member: Member) -> str:
    lines = [f"[members.{member.name}]"]
    for side, port in (("client", member.client_port), ("peer", member.peer_port)):
        lines.append(f'{side}-urls = "{url(member.host, port)}"')
        if member.listen_host != member.host:
            lines.append(f'listen-{side}-urls = "{url(member.listen_host, port)}"')
    return "\n".join(lines) + "\n"


def _profile(folder: Path, members: Sequence[Member]) -> str:
    endpoints = ",".join(url(each.host, each.client_port) for each in members)
    return f"""\
# Load this file with the shell's `.` command. trimaran and etcdctl then connect as root.
# bash and zsh find this folder wherever it is. For other shells, edit the next line if you move it.
trimaran_profile={shlex.quote(str(folder))}
if [ -n "${{BASH_VERSION:-}}${{ZSH_VERSION:-}}" ]; then
  trimaran_profile=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" >/dev/null && pwd)
fi
export ETCDCTL_ENDPOINTS={shlex.quote(endpoints)}
export ETCDCTL_CACERT="$trimaran_profile/ca.crt"
export ETCDCTL_CERT="$trimaran_profile/root.crt"
export ETCDCTL_KEY="$trimaran_profile/root.key"
unset trimaran_profile ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_AUTH_JWT_TOKEN
"""
