"""The text of every file of a new cluster.

Invariants: access control is in each member's files, not in the store, so it applies from the first request. A member's
folder has no keys but its own and those for encryption at rest, and names its files relative to itself.
"""

from __future__ import annotations

import json
import secrets
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import tomlkit

from trimaran.hooks.transport import ALIASES, TransportPlugin
from trimaran.node import ConfigError
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_cli.deployment.certificates import CERTIFICATE_DAYS, CLIENT, SERVER, Authority, Credential
from trimaran_cli.deployment.directory import read_text
from trimaran_cli.deployment.first_policy import first_policy
from trimaran_cli.deployment.inheriting import OUTPUTS
from trimaran_cli.deployment.plan import (
    CA_FOLDER,
    CONFIG_FILE,
    ISSUED_FILE,
    LOG_FILE,
    LOOPBACK,
    PROFILE,
    Composition,
    Member,
    url,
)
from trimaran_settings.config_file import CONFIG_DIR
from trimaran_settings.model import BACKUP
from trimaran_settings.plugin_options import merged
from trimaran_settings.syntax import PLUGINS
from trimaran_support import revoked_keys
from trimaran_support.sockets import address_of
from trimaran_support.temporary import temporary_folder

_PEER_CA: Final = """
# Members have their own CA, so that a client cannot pose as a member."""
_PEER_CA_OPTIONAL: Final = """
# The transport {} may use these certificates, or ignore them and the peer-* settings below.
# Check in its documentation that it authenticates the members and encrypts their traffic."""
_PEER_TLS: Final = f"""
peer-client-cert-auth = true
peer-trusted-ca-file = "{CONFIG_DIR}/peer-ca.crt"
peer-crl-file = "{CONFIG_DIR}/peer-ca.crl"
peer-cert-file = "{CONFIG_DIR}/peer.crt"
peer-key-file = "{CONFIG_DIR}/peer.key"
"""
_JOINING: Final = """
# The first start waits for all members. Later, a majority is enough, and a member that has lost its data rejoins.
initial-cluster-state = "auto"
initial-cluster-token = "{}"
"""
_ENCRYPTED: Final = "wrapper.encrypted"


def cluster_files(directory: Path, members: Sequence[Member], chosen: Composition) -> dict[Path, str]:
    """Generate the files, with new keys, by path within `directory`. A member's configuration follows the files that it names."""
    label, token, transport = secrets.token_hex(4), secrets.token_hex(16), chosen.transport
    clients = Authority.create(f"trimaran {label} client CA")
    files = {
        Path(".gitignore"): "# This directory contains private keys and data.\n*\n",
        **pair(CA_FOLDER / "ca", clients.own),
        **pair(PROFILE.parent / "root", clients.issue("root", [CLIENT])),
        PROFILE.parent / "ca.crt": clients.own.certificate,
        PROFILE: profile(directory / PROFILE.parent, "root", [url(each.host, each.client_port) for each in members]),
    }
    common = {
        "ca.crt": clients.own.certificate,
        "ca.crl": clients.revocation_list(()),
        "policy.toml": first_policy(chosen.roles),
    }
    peers = Authority.create(f"trimaran {label} peer CA") if uses_tls(transport) else None
    if peers:
        files |= pair(CA_FOLDER / "peer-ca", peers.own)
        common |= {"peer-ca.crt": peers.own.certificate, "peer-ca.crl": peers.revocation_list(())}
    options = chosen.plugin_options
    has_backup_key = "backup-key-file" in chosen.settings or options.get(BACKUP, {}).keys() & {"key_file", "key-file"}
    if chosen.needs_backup_key and not has_backup_key:
        common["backup.key"] = _new_data_key()
        options = merged(options, BACKUP, {"key_file": f"{CONFIG_DIR}/backup.key"})
    if "encrypted" in PLUGINS.parse(chosen.settings.get("wrappers", "")) and _ENCRYPTED not in options:
        common["data.key"] = _new_data_key()
        options = merged(options, _ENCRYPTED, {"key_file": f"{CONFIG_DIR}/data.key"})
    if transport and transport.keys and _has_key_option(transport):
        options = merged(options, f"transport.{transport.name}", {"key_file": f"{CONFIG_DIR}/{link_key(transport)}"})
    tables = {}
    for each in members:
        keys, public_key = own_keys(each, clients, peers, transport)
        _require_other_names(chosen.files, [*common, *(path.name for path in keys)])
        files |= keys | {each.folder / name: text for name, text in {**common, **chosen.files}.items()}
        tables[each.name] = member_table(each, transport, public_key)
    files[ISSUED_FILE] = "".join([files[PROFILE.parent / "root.crt"], *peer_certificates(files)])
    chosen = replace(chosen, plugin_options=options)
    return files | {each.folder / CONFIG_FILE: _configuration(each.name, tables, token, chosen) for each in members}


def _require_other_names(given: Iterable[str], generated: Iterable[str]) -> None:
    """A product's ca.crt, say, must not replace the cluster's. Some file systems ignore case."""
    taken = {*generated, CONFIG_FILE, LOG_FILE, revoked_keys.FILE_NAME, *OUTPUTS.values()}
    for name in given:
        if name.lower() in taken:
            raise ConfigError(f"each member has its own {name}: rename your file of that name")


def peer_certificates(keys: dict[Path, str]) -> list[str]:
    return [text for path, text in keys.items() if path.name == "peer.crt"]


def uses_tls(transport: TransportPlugin | None) -> bool:
    """Whether the transport may use the certificates, as any third-party one without keys of its own may."""
    return transport is not None and transport.keys is None and transport.name != "tcp"


def link_key(transport: TransportPlugin) -> Path:
    """Where a member's folder has the key. If possible, that is outside the data directory."""
    assert transport.keys is not None
    return Path("" if _has_key_option(transport) else "data", transport.keys.file_name)


def _has_key_option(transport: TransportPlugin) -> bool:
    return "key_file" in getattr(transport.options_type, "__dataclass_fields__", ())


def own_keys(
    member: Member, clients: Authority, peers: Authority | None, transport: TransportPlugin | None
) -> tuple[dict[Path, str], str]:
    """The files that differ between members, and the public key for its peer URL, if the transport has one."""
    files = pair(member.folder / "server", clients.issue(member.name, [SERVER], [member.host, "localhost", LOOPBACK]))
    if peers:
        files |= pair(member.folder / "peer", peers.issue(member.name, [SERVER, CLIENT], [member.host]))
    if not (transport and transport.keys):
        return files, ""
    with temporary_folder() as folder:
        public_key = transport.keys.make(folder / "key")
        return files | {member.folder / link_key(transport): read_text(folder / "key")}, public_key


def _new_data_key() -> str:
    with temporary_folder() as folder:
        write_key_file(folder / "key", KeyFile(key := new_key(), (key,)))
        return read_text(folder / "key")


def pair(stem: Path, credential: Credential) -> dict[Path, str]:
    """A credential's files, by path. The key comes first, so that a certificate shows that both were written."""
    return {Path(f"{stem}.key"): credential.key, Path(f"{stem}.crt"): credential.certificate}


def _peer_tls(transport: TransportPlugin | None) -> str:
    """Only the built-in transport is known to check the certificates."""
    if transport is None or not uses_tls(transport):
        return ""
    return (_PEER_CA if transport.name == "tls" else _PEER_CA_OPTIONAL.format(transport.name)) + _PEER_TLS


def _backup(url: str | None, retention: str | None) -> str:
    if url is None:
        return "# There is no continuous backup. To add one, set backup-url on all members (docs/backup.md).\n"
    return f"""\
# The leader archives every change. Use a directory or s3://BUCKET/PREFIX that all members share (docs/backup.md).
backup-url = {json.dumps(url, ensure_ascii=False)}
""" + (f"backup-retention = {retention}\n" if retention else "")


def _configuration(name: str, tables: Mapping[str, Any], token: str, chosen: Composition) -> str:
    plugins: dict[str, dict[str, Any]] = {}
    for table, options in chosen.plugin_options.items():
        kind, _, plugin = table.partition(".")
        plugins.setdefault(kind, {})[plugin] = options
    peers = _peer_tls(chosen.transport) + (_JOINING.format(token) if chosen.transport else "")
    settings = dict(chosen.settings)

    def instead_of(key: str, default: str) -> str:
        """The value of a setting that has its own place below."""
        return str(tomlkit.item(settings.pop(key, default)).as_string())

    authorization, retention = instead_of("authorization", "policy"), instead_of("auto-compaction-retention", "24h")
    # The setting would override the option.
    has_option = chosen.plugin_options.get(BACKUP, {}).keys() & {"retention_s", "retention-s"}
    backup = _backup(chosen.backup_url, None if has_option else instead_of("backup-retention", "7d"))
    return f"""\
# Start this member with `trimaran cluster run FOLDER`, or `trimaran serve --config-file FILE`.
# `trimaran serve --help` lists all settings. {CONFIG_DIR} is the folder of this file.
name = "{name}"
data-dir = "{CONFIG_DIR}/data"
{tomlkit.dumps(settings)}
# Clients need a certificate from the CA. The policy gives them their permissions.
client-cert-auth = true
trusted-ca-file = "{CONFIG_DIR}/ca.crt"
client-crl-file = "{CONFIG_DIR}/ca.crl"
authorization = {authorization}
policy-file = "{CONFIG_DIR}/policy.toml"

# Certificates are valid for {CERTIFICATE_DAYS} days. Renew them with `trimaran cluster renew`.
cert-file = "{CONFIG_DIR}/server.crt"
key-file = "{CONFIG_DIR}/server.key"
{peers}
# How far back `trimaran history` and `trimaran revert` can go without the backup.
auto-compaction-retention = {retention}

{backup}
# Add other settings above this line. `name` selects this member's table.
{tomlkit.dumps(({"plugins": plugins} if plugins else {}) | {"members": tables})}"""


def member_table(member: Member, transport: TransportPlugin | None, public_key: str) -> dict[str, Any]:
    def urls(host: str) -> dict[str, str]:
        found = {"client-urls": url(host, member.client_port)}
        if transport and transport.keys:
            found["peer-urls"] = transport.keys.url(public_key, address_of(host, member.peer_port))
        elif transport:
            scheme = {name: alias for alias, name in ALIASES.items()}.get(transport.name, transport.name)
            found["peer-urls"] = url(host, member.peer_port, scheme)
        return found

    listening = {} if member.listen_host == member.host else urls(member.listen_host)
    table: dict[str, Any] = urls(member.host) | {f"listen-{key}": value for key, value in listening.items()}
    return table | ({"tiebreaker": True} if member.is_tiebreaker else {})


def endpoints_line(endpoints: Sequence[str]) -> str:
    return f"export ETCDCTL_ENDPOINTS={shlex.quote(','.join(endpoints))}"


def profile(folder: Path, user: str, endpoints: Sequence[str]) -> str:
    return f"""\
# Load this file with the shell's `.` command. trimaran and etcdctl then connect as {user}.
# bash and zsh find this folder wherever it is. For other shells, edit the next line if you move it.
trimaran_profile={shlex.quote(str(folder.absolute()))}
if [ -n "${{BASH_VERSION:-}}${{ZSH_VERSION:-}}" ]; then
  trimaran_profile=$(CDPATH= cd -- "$(dirname -- "${{BASH_SOURCE:-$0}}")" >/dev/null && pwd)
fi
{endpoints_line(endpoints)}
export ETCDCTL_CACERT="$trimaran_profile/ca.crt"
export ETCDCTL_CERT="$trimaran_profile/{user}.crt"
export ETCDCTL_KEY="$trimaran_profile/{user}.key"
unset trimaran_profile ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_AUTH_JWT_TOKEN
"""
