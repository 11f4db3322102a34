"""`python -m tests.benchmark.plugins`: the cost of access control, encryption, backup and `top`, as ratios in one run."""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from tests.benchmark.auth import ask, rate
from tests.benchmark.load import PUT, Shape
from tests.servers import Server, child_environment, running, trimaran
from trimaran.api.messages import AuthenticateRequest, AuthenticateResponse, AuthUserAddRequest

_AUTH = "/etcdserverpb.Auth/"
_SHAPE = Shape(10, 10)
_TOP = "trimaran top"


def policy_flags(folder: Path, rules: int) -> list[str]:
    prefixes = ["benchmark/", *(f"team-{number}/" for number in range(rules - 1))]
    allowed = ", ".join(f'{{ prefix = {json.dumps(prefix)}, access = "readwrite" }}' for prefix in prefixes)
    path = folder / f"policy-{rules}.toml"
    path.write_text(
        f'[roles.setup]\nanonymous = true\nadmin = true\n[roles.work]\nusers = ["worker"]\nallow = [{allowed}]'
    )
    return ["--authorization", "policy", "--policy-file", str(path)]


def audit_flags(folder: Path, on_failure: str) -> list[str]:
    log = folder / f"audit-{on_failure}.log"
    return ["--audit-log", str(log), "--plugin-option", f"observer.audit.on_failure={on_failure}"]


def deployments(folder: Path) -> dict[str, list[str]]:
    key = folder / "data.key"
    add_key = [sys.executable, "-m", "trimaran", "encryption", "add-key", str(key)]
    subprocess.run(add_key, check=True, capture_output=True, env=child_environment())
    (folder / "archive").mkdir()
    return {
        "default": [],
        "policy, 10 rules": policy_flags(folder, 10),
        "policy, 10,000 rules": policy_flags(folder, 10_000),
        "policy, audit refuse": [*policy_flags(folder, 10), *audit_flags(folder, "refuse")],
        "policy, audit drop": [*policy_flags(folder, 10), *audit_flags(folder, "drop")],
        "encrypted": ["--wrappers", "encrypted", "--plugin-option", f"wrapper.encrypted.key_file={key}"],
        _TOP: [],
        "continuous backup": ["--backup-url", str(folder / "archive")],
    }


@contextmanager
def watched_by_top(server: Server) -> Iterator[None]:
    command = [sys.executable, "-m", "trimaran", "top", "--endpoints", server.url]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=child_environment()) as top:
        try:
            yield
            assert top.poll() is None, "top has ended"
        finally:
            top.terminate()


def sign_in(server: Server) -> list[str]:
    ask(server, _AUTH + "UserAdd", AuthUserAddRequest(name="worker", password="worker"))
    response = ask(server, _AUTH + "Authenticate", AuthenticateRequest(name="worker", password="worker"))
    return [f"token: {AuthenticateResponse.FromString(response).token}"]


@click.command()
@click.option("--rounds", type=int, default=7, show_default=True)
@click.option("--requests", type=int, default=100_000, show_default=True, help="Puts of one load.")
@click.option(
    "--earlier", type=click.Path(exists=True), help="Also the default deployment of the build installed there."
)
@click.option("--only", default="", help="Only the default deployment, and those with this text in their names.")
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench-plugins"))
def main(rounds: int, requests: int, earlier: str | None, only: str, folder: Path) -> None:
    folder = folder.absolute()
    folder.mkdir(parents=True)
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder)
        servers = {
            name: trimaran(folder / str(number), *flags)
            for number, (name, flags) in enumerate(deployments(folder).items())
            if name == "default" or only in name
        }
        if earlier:
            servers["earlier build"] = trimaran(folder / "earlier")
            servers["earlier build"].environment["PYTHONPATH"] = earlier
        for server in servers.values():
            stack.enter_context(running(server))
        if _TOP in servers:
            stack.enter_context(watched_by_top(servers[_TOP]))
        headers = {name: sign_in(server) if "policy" in name else [] for name, server in servers.items()}
        rates = [
            {name: rate(server, PUT, _SHAPE, requests, folder, headers[name]) for name, server in servers.items()}
            for _ in range(rounds)
        ]
        for name in servers:
            ratios = sorted(each[name] / each["default"] for each in rates)
            click.echo(
                f"{name:22} {statistics.median(each[name] for each in rates):8,.0f}/s   "
                f"{statistics.median(ratios):.2f} of default ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            )
        for log in sorted(folder.glob("audit-*.log")):
            with log.open() as lines:
                click.echo(f"{log.name}: {sum(1 for _ in lines):,} records for {rounds * requests:,} puts")


if __name__ == "__main__":
    main()
