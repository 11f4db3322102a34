"""Over PostgreSQL, members share logins and logouts, and one that has not applied a new user yet waits for that."""

import pytest
import trio
from google.protobuf.json_format import ParseDict
from google.protobuf.struct_pb2 import Struct

from tests.plugins.auth.keys import key_files
from tests.system.durability.nodes import QUIET, Waiting
from trimaran.api import messages as pb
from trimaran.api.errors import InvalidAuthToken
from trimaran.client import open_node
from trimaran_can_i import PATH as CAN_I
from trimaran_server.services.auth import token_lookup
from trimaran_server.services.auth.token_revocation import REVOKE_PATH

RANGE = "/etcdserverpb.KV/Range"
REQUESTS = {
    RANGE: pb.RangeRequest(key=b"k", serializable=True),
    CAN_I: ParseDict({"verb": "admin"}, Struct()),
    REVOKE_PATH: pb.RevokeTokenRequest(),
}


async def add_user(node, name):
    await node.auth.user_add(name, "password")
    await node.auth.user_grant_role(name, "root")


def ask(client, path, token):
    call = Waiting(path)
    call.metadata = {"token": token}
    client.node.methods[path].start(call, REQUESTS[path].SerializeToString())
    return call


@pytest.mark.source
@pytest.mark.parametrize("tokens", ["simple", "jwt"])
def test_lagging_member_accepts_the_token_of_a_new_user(postgres, tmp_path, monkeypatch, tokens):
    monkeypatch.setattr(token_lookup, "WAIT_S", 60)
    settings = {
        "order": "postgresql",
        "plugin_options": {"order.postgresql": {"dsn": postgres.dsn(), "schema": tokens}},
        "auth_token": f"jwt,priv-key={key_files(tmp_path, 'EdDSA')[0]}" if tokens == "jwt" else tokens,
        "log": QUIET,
    }

    async def main():
        async with open_node(name="ahead", **settings) as ahead, open_node(name="behind", **settings) as behind:
            await add_user(ahead, "root")
            await behind.auth.enable()
            member = behind.node.member
            with monkeypatch.context() as patch:
                patch.setattr(member.applier, "run", lambda: None)
                await add_user(ahead, "new")
                token = await ahead.auth.authenticate("new", "password")
                assert member.machine.auth.user("new") is None
                calls = {path: ask(behind, path, token) for path in (RANGE, CAN_I)}
                assert all(call.status is None for call in calls.values())
            await behind.put("k", b"v")
            for call in calls.values():
                await call.over.wait()
                assert call.status == (0, "")
            verdict = Struct.FromString(calls[CAN_I].sent[0])
            assert (verdict["user"], verdict["allowed"]) == ("new", True)

            async with open_node(name="late", **settings) as late:  # it has missed the login
                strangers = [ask(late, RANGE, f"{number:0255}") for number in range(token_lookup.BATCH_BYTES // 256)]
                call = ask(late, CAN_I, token)
                for each in (*strangers, call):
                    await each.over.wait()
                assert {each.status for each in strangers} == {(InvalidAuthToken.code, InvalidAuthToken.text)}
                assert call.status == (0, "")
                assert Struct.FromString(call.sent[0]) == verdict

    trio.run(main)


def test_logout_reaches_the_other_members(postgres):
    options = {"order.postgresql": {"dsn": postgres.dsn(), "schema": "logout"}}
    settings = {"order": "postgresql", "plugin_options": options, "log": QUIET}

    async def finished(node, path, token):
        call = ask(node, path, token)
        await call.over.wait()
        return call

    async def main():
        async with open_node(name="here", **settings) as here, open_node(name="there", **settings) as there:
            await add_user(here, "root")
            await there.auth.enable()
            token = await here.auth.authenticate("root", "password")
            assert (await finished(there, RANGE, token)).status == (0, "")
            call = await finished(here, REVOKE_PATH, token)
            assert not pb.RevokeTokenResponse.FromString(call.sent[0]).unconfirmed
            assert (await finished(there, RANGE, token)).status == (InvalidAuthToken.code, InvalidAuthToken.text)

    trio.run(main)
