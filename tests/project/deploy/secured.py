"""Certificates for members in containers, and the command line as their client."""

import subprocess
import sys

from tests.project.deploy.containers import WITHIN_S
from tests.servers import child_environment


def run(*arguments):
    command = [sys.executable, "-m", "trimaran", *map(str, arguments)]
    return subprocess.check_output(command, env=child_environment(), text=True, timeout=WITHIN_S)


def tls_secret(authority):
    issued = authority.issue_cert("127.0.0.1")
    parts = {"ca.crt": authority.cert_pem, "tls.crt": issued.cert_chain_pems[0], "tls.key": issued.private_key_pem}
    return {name: part.bytes().decode() for name, part in parts.items()}


def write_files(directory, files):
    directory.mkdir(exist_ok=True)
    for name, content in files.items():
        (directory / name).write_text(content)


def run_with_tls(directory, address, *arguments):
    """`directory` has the files of a `tls_secret`."""
    tls = ("--cacert", directory / "ca.crt", "--cert", directory / "tls.crt", "--key", directory / "tls.key")
    return run(*arguments, *tls, "--endpoints", f"https://{address}")


def enable_auth(client):
    """`client` runs a command. Afterwards, it needs `--user root:secret`."""
    client("user", "add", "root:secret")
    client("user", "grant-role", "root", "root")
    client("auth", "enable")
