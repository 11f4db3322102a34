"""A member writes no password and no token to its log (at the finest level), its files, its snapshots or its errors."""

from __future__ import annotations

from pathlib import Path
from urllib.request import urlopen

import grpc
import pytest
from google.protobuf.message import Message

from tests.servers import running, trimaran
from trimaran.api import messages as pb

pytestmark = pytest.mark.long

PASSWORD, CHANGED, WRONG = "Pa55-of-nobody-else", "Pa55-after-the-change", "Pa55-that-is-wrong"
AUTH = "/etcdserverpb.Auth/"


@pytest.mark.parametrize("tokens", ["simple", "jwt"])
def test_no_password_and_no_token_is_written_anywhere(tokens: str, tmp_path: Path) -> None:
    flags = ["--log-level", "debug"]
    if tokens == "jwt":
        key = tmp_path / "ed25519"
        key.touch(mode=0o600)
        key.write_bytes(bytes(range(32)))
        flags.append(f"--auth-token=jwt,priv-key={key},ttl=1h")
    member = trimaran(tmp_path / "member", *flags)
    said: list[str] = []
    with running(member), grpc.insecure_channel(member.address) as channel:

        def ask(path: str, request: Message, token: str = "") -> bytes:
            metadata = [("token", token)] if token else []
            response: bytes = channel.unary_unary(path)(request.SerializeToString(), timeout=30, metadata=metadata)
            return response

        def refused(path: str, request: Message, token: str = "") -> None:
            with pytest.raises(grpc.RpcError) as failure:
                ask(path, request, token)
            said.append(str(failure.value.details()))

        def sign_in(password: str) -> str:
            response = ask(AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password=password))
            return pb.AuthenticateResponse.FromString(response).token

        ask(AUTH + "UserAdd", pb.AuthUserAddRequest(name="root", password=PASSWORD))
        ask(AUTH + "RoleAdd", pb.AuthRoleAddRequest(name="root"))
        ask(AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root"))
        ask(AUTH + "AuthEnable", pb.AuthEnableRequest())
        first = sign_in(PASSWORD)
        ask("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k", value=b"v"), first)
        ask(AUTH + "UserChangePassword", pb.AuthUserChangePasswordRequest(name="root", password=CHANGED), first)
        second = sign_in(CHANGED)
        refused(AUTH + "Authenticate", pb.AuthenticateRequest(name="root", password=WRONG))
        refused(AUTH + "Authenticate", pb.AuthenticateRequest(name="nobody", password=WRONG))
        refused("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k"), second + "x")
        snapshot = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", metadata=[("token", second)])
        parts = b"".join(pb.SnapshotResponse.FromString(part).blob for part in snapshot)
        with urlopen(f"{member.url}/metrics", timeout=30) as page:
            metrics = page.read()
    written = {"snapshot": parts, "metrics": metrics, "errors": "\n".join(said).encode()}
    for path in (tmp_path / "member").rglob("*"):
        if path.is_file():
            written[str(path)] = path.read_bytes()
    assert any(name.endswith("server.log") for name in written)
    assert any(name.endswith(".seg") for name in written)
    for secret in (PASSWORD, CHANGED, WRONG, first, second):
        for name, content in written.items():
            assert secret.encode() not in content, f"{secret[:8]}... appears in {name}"
