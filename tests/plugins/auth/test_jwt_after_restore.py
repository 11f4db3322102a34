"""A restore sets the auth revision back, so that revision alone cannot revoke signed tokens."""

import jwt
import pytest
import trio

from tests.kernel.member.plain import PlainCall
from tests.plugins.auth.keys import for_pyjwt, key_files
from tests.system.durability.nodes import QUIET, Waiting, settings
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.client import Client
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_jwt.claims import STAMP
from trimaran_server.lifecycle import open_node
from trimaran_tools import restore_snapshot


@pytest.fixture
def private_key(tmp_path):
    return key_files(tmp_path, "EdDSA")[0]


@pytest.fixture
def run(tmp_path, private_key):
    """Runs `main(node, client)` in a directory. A new one gets the snapshot, which has the user ada."""
    snapshot = tmp_path / "snapshot.db"

    async def serve(directory, main):
        config = settings(tmp_path / directory, auth_token=f"jwt,priv-key={private_key}")
        if snapshot.exists() and not config.data_dir.exists():
            await restore_snapshot(snapshot, config)
        async with open_node(config, log=QUIET) as node:
            return await main(node, Client(EmbeddedBackend.of(node)))

    async def prepare(node, client):
        for name in ("root", "ada"):
            await add_user(client, name)
        await client.auth.enable()
        saving = Waiting("/etcdserverpb.Maintenance/Snapshot")
        saving.metadata = {"token": await client.auth.authenticate("root", "old")}
        node.methods[saving.path].start(saving, b"")
        await saving.over.wait()
        snapshot.write_bytes(b"".join(message.blob for message in saving.messages))

    trio.run(serve, "original", prepare)
    return lambda directory, main: trio.run(serve, directory, main)


async def add_user(client, name):
    await client.auth.user_add(name, "old")
    await client.auth.user_grant_role(name, "root")


async def log_in_later(_node, client):
    for number in range(10):
        await client.auth.role_add(f"later {number}")
    return await client.auth.authenticate("ada", "old")


def status_of(node, token):
    call = PlainCall("/etcdserverpb.KV/Range", {"token": token})
    node.methods[call.path].start(call, pb.RangeRequest(key=b"k", serializable=True).SerializeToString())
    return call.status[1]


async def change_nothing(_client):
    pass


async def change_password(client):
    await client.auth.user_change_password("ada", "new")


async def recreate(client):
    await client.auth.user_delete("ada")
    await add_user(client, "ada")


@pytest.mark.parametrize(
    ("issued_in", "change"),
    [("original", change_nothing), ("same restore", change_password), ("same restore", recreate)],
)
def test_token_does_not_survive_a_restore(run, issued_in, change):
    """Two restores of one snapshot have the same cluster ID."""
    token = run(issued_in, log_in_later)

    async def check(node, client):
        await change(client)
        return status_of(node, token), status_of(node, await client.auth.authenticate("root", "old"))

    assert run("restored", check) == (errors.AuthOldRevision.text, "")


def test_tokens_with_and_without_a_stamp_survive_a_restart(run, private_key):
    token = run("original", log_in_later)
    claims = jwt.decode(token, options={"verify_signature": False})
    del claims[STAMP]
    earlier = jwt.encode(claims, for_pyjwt(private_key.read_bytes(), "EdDSA"), "EdDSA")

    async def check(node, _client):
        return status_of(node, token), status_of(node, earlier)

    assert run("original", check) == ("", "")
