"""`python -m tests.benchmark.auth`: the cost of auth with simple and with signed tokens, for trimaran and for etcd.

Each server is compared with itself without auth, alternately, in one run. The user is not root, and has two roles.
etcd signs with RS256, which 3.4 supports; trimaran with its default, EdDSA.
"""

from __future__ import annotations

import shutil
import statistics
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import click
import grpc
from google.protobuf.message import Message

from tests.benchmark.load import PUT, RANGE, LoadError, Shape, Work, run
from tests.servers import Server, etcd, running, trimaran
from trimaran.api.messages import (
    AuthEnableRequest,
    AuthenticateRequest,
    AuthenticateResponse,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    Permission,
    PutRequest,
    RangeRequest,
    RangeResponse,
)

_AUTH, _KV = "/etcdserverpb.Auth/", "/etcdserverpb.KV/"
_CALIBRATION_REQUESTS = 2_000
MODES = ("off", "simple", "jwt")


def ask(server: Server, path: str, request: Message, headers: Sequence[str] = ()) -> bytes:
    metadata = [tuple(header.split(": ", 1)) for header in headers]
    with grpc.insecure_channel(server.address) as channel:
        response: bytes = channel.unary_unary(path)(request.SerializeToString(), timeout=30, metadata=metadata)
    return response


def keys(folder: Path) -> tuple[str, str]:
    """The values of `--auth-token` for signed tokens, for etcd and trimaran."""
    private, public, ours = folder / "rsa.pem", folder / "rsa.pub", folder / "ed25519"
    subprocess.run(["openssl", "genrsa", "-out", private, "2048"], check=True, capture_output=True)
    subprocess.run(["openssl", "rsa", "-in", private, "-pubout", "-out", public], check=True, capture_output=True)
    ours.write_bytes(bytes(range(32)))
    return (
        f"jwt,pub-key={public},priv-key={private},sign-method=RS256,ttl=1h",
        f"jwt,priv-key={ours},ttl=1h",
    )


def turn_on(server: Server) -> list[str]:
    """The header with the token of a user whose two roles allow the requests."""
    for name in ("root", "worker"):
        ask(server, _AUTH + "UserAdd", AuthUserAddRequest(name=name, password=name))
    ask(server, _AUTH + "UserGrantRole", AuthUserGrantRoleRequest(user="root", role="root"))
    for role, key, end in (("one", b"a", b"b"), ("two", b"benchmark/", b"benchmark0")):
        ask(server, _AUTH + "RoleAdd", AuthRoleAddRequest(name=role))
        granted = Permission(permType=Permission.READWRITE, key=key, range_end=end)
        ask(server, _AUTH + "RoleGrantPermission", AuthRoleGrantPermissionRequest(name=role, perm=granted))
        ask(server, _AUTH + "UserGrantRole", AuthUserGrantRoleRequest(user="worker", role=role))
    ask(server, _AUTH + "AuthEnable", AuthEnableRequest())
    answer = ask(server, _AUTH + "Authenticate", AuthenticateRequest(name="worker", password="worker"))
    return [f"token: {AuthenticateResponse.FromString(answer).token}"]


def rate(server: Server, work: Work, shape: Shape, requests: int, folder: Path, headers: Sequence[str]) -> float:
    """Requests per second. h2load counts gRPC errors as successes, so the store is asked whether it did the work."""
    before = revision(server, headers)
    total, result = run(server.url, work, shape, requests, folder, headers)
    made = revision(server, headers) - before
    if made != total * work.writes:
        raise LoadError(f"{server.kind}: {total} requests of {work.name} made {made} revisions")
    return result.rate


def revision(server: Server, headers: Sequence[str]) -> int:
    response = ask(server, _KV + "Range", RangeRequest(key=b"benchmark/key-0000"), headers)
    return RangeResponse.FromString(response).header.revision


@click.command()
@click.option("--rounds", type=int, default=3, show_default=True)
@click.option("--seconds", type=float, default=2.0, show_default=True, help="Length of a load.")
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench-auth"))
def main(rounds: int, seconds: float, folder: Path) -> None:
    folder = folder.absolute()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    theirs, ours = keys(folder)
    try:
        with ExitStack() as stack:
            servers: dict[tuple[str, str], tuple[Server, list[str]]] = {}
            for mode in MODES:
                for kind, make, signed in (("etcd", etcd, theirs), ("trimaran", trimaran, ours)):
                    flags = [f"--auth-token={signed}"] if mode == "jwt" else []
                    server = stack.enter_context(running(make(folder / f"{kind}-{mode}", *flags)))
                    ask(server, _KV + "Put", PutRequest(key=b"benchmark/key-0000", value=b"v" * 256))
                    servers[kind, mode] = server, [] if mode == "off" else turn_on(server)
            click.echo(f"{'':12} {'':9} {'off':>8} {'simple':>8} {'jwt':>8}   simple/off  jwt/off")
            for work, shape in ((PUT, Shape(10, 10)), (PUT, Shape(1, 1)), (RANGE, Shape(10, 10)), (RANGE, Shape(1, 1))):
                _measure(servers, work, shape, rounds, seconds, folder)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _measure(
    servers: dict[tuple[str, str], tuple[Server, list[str]]],
    work: Work,
    shape: Shape,
    rounds: int,
    seconds: float,
    folder: Path,
) -> None:
    counts, rates = {}, {key: list[float]() for key in servers}
    for key, (server, headers) in servers.items():
        counts[key] = round(rate(server, work, shape, _CALIBRATION_REQUESTS, folder, headers) * seconds)
    for _ in range(rounds):
        for key, (server, headers) in servers.items():
            rates[key].append(rate(server, work, shape, counts[key], folder, headers))
    for kind in ("etcd", "trimaran"):
        off, simple, jwt = (statistics.median(rates[kind, mode]) for mode in MODES)
        name = f"{work.name.split(',')[0]} {shape}"
        click.echo(f"{name:12} {kind:9} {off:8.0f} {simple:8.0f} {jwt:8.0f}   {simple / off:10.2f} {jwt / off:8.2f}")


if __name__ == "__main__":
    main()
