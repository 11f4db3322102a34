"""Sample data of a release: how it is written, and what a client must find in it.

COMMIT.tar.gz has a folder for each sample, with the member's files and `expected.json`: the release's own responses.
"""

import hashlib
import subprocess
import time

import trimaran
from tests import servers
from tests.plugins.frontend.etcd.gateway.postgres import postgres_programs
from trimaran import Delete, Put
from trimaran.client import Permission, PermissionKind
from trimaran.errors import TimesUnavailable

#: For each sample, its configuration file. `{}` is the sample's folder.
SAMPLES = {
    "plain": "",
    "encrypted": 'wrappers = "encrypted"\n[plugins.wrapper.encrypted]\nkey_file = "{}/data.key"\n',
    "lmdb": 'storage = "lmdb"\nlog-storage = "lmdb"\n',
    "sqlite-log": 'log-storage = "sqlite"\n',
    "wal-dir": 'wal-dir = "{}/wal"\n',
    "queue": "",
    "postgresql": 'order = "postgresql"\nstate-cache-dir = "{}/cache"\n',
}
#: These also have `snapshot.db`, and the continuous backup `archive`.
BACKED_UP = ("plain", "encrypted")
PASSWORDS = {"root": "root's password", "alice": "pässword"}
#: Larger than a page of SQLite, LMDB and bbolt.
LARGE = b"0123456789" * 7000
_YEAR_S = 365 * 24 * 3600


def config_flags(folder, sample):
    path = folder / "member.toml"
    path.write_text(SAMPLES[sample].format(folder))
    return ["--config-file", str(path)]


def member(folder, sample, *flags):
    """Describe the server whose data directory is `folder / "data"`."""
    return servers.trimaran(folder, *config_flags(folder, sample), *flags)


def connect(server, user="root"):
    return trimaran.connect_blocking(server.url, user=user, password=PASSWORDS[user])


def enable_auth(client):
    for user, password in PASSWORDS.items():
        client.auth.user_add(user, password)
    client.auth.user_add("task:backup", no_password=True)
    for role, users in {"root": ["root", "task:backup"], "app": ["alice"]}.items():
        client.auth.role_add(role)
        for user in users:
            client.auth.user_grant_role(user, role)
    client.auth.role_grant_permission("app", Permission(PermissionKind.READ, b"app/", b"app0"))
    client.auth.enable()


def write_first_part(client):
    for number in range(5):
        client.put("app/counter", b"%d" % number)
    client.put("app/deleted", b"before the compaction")
    client.compact(client.delete("app/deleted").revision - 2, physical=True)
    client.put(b"\x00\xff binary", bytes(range(256)))
    client.put("app/größe", b"")
    client.put("app/large", LARGE)
    client.put("sessions/kept", b"leased", lease=client.lease_grant(100 * _YEAR_S, lease_id=0x1234).id)
    client.put("sessions/revoked", b"leased", lease=client.lease_grant(_YEAR_S, lease_id=0x5678).id)


def write_second_part(client):
    """Begins in a new second, so that the end of the first part can also be restored by its time."""
    time.sleep(1.1)
    client.txn(success=[Put("app/a", b"1"), Put("app/b", b"2"), Delete("app/counter")])
    client.lease_revoke(0x5678)
    client.auth.role_grant_permission("app", Permission(PermissionKind.READWRITE, b"app/a"))
    client.put("app/deleted", b"created again")


def database_flags(postgres):
    return ["--order-option", f"dsn={postgres.dsn()}"]


def save_database(postgres, folder):
    command = [postgres_programs() / "pg_dump", "-d", postgres.dsn(), "-O", "-n", "trimaran", "-f", folder / "dump.sql"]
    subprocess.run(command, check=True)


def load_database(postgres, folder):
    command = [postgres_programs() / "psql", "-d", postgres.dsn(), "-qv", "ON_ERROR_STOP=1", "-f", folder / "dump.sql"]
    subprocess.run(command, check=True)


def contents(client, revision=0):
    """The store's contents, as JSON values. The keys and their history are those up to `revision`, by default all."""
    revision = revision or client.get_prefix("").revision
    hashed = client.maintenance.hash_kv(revision)
    auth = client.auth
    leases = [client.lease_time_to_live(lease, keys=True) for lease in sorted(client.leases())]
    return {
        "revision": revision,
        "compact_revision": hashed.compact_revision,
        "hash": hashed.hash,
        "history": {str(each): _revision(client, each) for each in range(hashed.compact_revision, revision + 1)},
        "leases": [[lease.id, lease.granted_ttl_s, [key.hex() for key in lease.keys]] for lease in leases],
        "auth": [auth.status().enabled, auth.status().revision],
        "users": {user: list(auth.user_get(user)) for user in auth.user_list()},
        "roles": {role: list(map(_permission, auth.role_get(role))) for role in auth.role_list()},
    }


def identity(client):
    """What a data directory keeps, and a restore replaces."""
    members = [[each.id, each.name, list(each.peer_urls)] for each in client.cluster.members()]
    return {"cluster_id": client.maintenance.status().cluster_id, "members": members}


def _revision(client, revision):
    kvs = [
        [kv.key.hex(), hashlib.sha256(kv.value).hexdigest(), kv.create_revision, kv.mod_revision, kv.version, kv.lease]
        for kv in client.get_prefix("", revision=revision).kvs
    ]
    return {"time": _time(client, revision), "kvs": kvs}


def _time(client, revision):
    """None for a revision from before 0.3.0, which recorded no times."""
    try:
        made_at = client.time_of(revision)
    except TimesUnavailable:
        return None
    return made_at and made_at.isoformat()


def _permission(permission):
    return [permission.kind.name, permission.key.hex(), (permission.end or b"").hex()]
