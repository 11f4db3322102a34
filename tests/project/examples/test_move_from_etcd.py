"""Runs the examples of docs/move-from-etcd.md, and compares the output."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import trustme

from tests.build import PYTHONPATH, REPOSITORY
from tests.project.examples.walkthrough import Reader
from tests.servers import ETCDCTL_ENV, Server, etcd, free_port, require_tool, running, trimaran
from tests.system.drills.world import steps

pytestmark = pytest.mark.long

#: A server to start, with its directory, which may already exist; or a block of commands.
_STEP = re.compile(r"<!-- starts (\w+) in (\w+) at 127\.0\.0\.1:(\d+) -->|```console\n(.*?)```", re.DOTALL)
#: A command that takes longer has failed; normally each takes less than a second.
_DEADLINE_S = 60


def test_migration_page_output_is_accurate(tmp_path: Path) -> None:
    """docs/move-from-etcd.md, from beginning to end, in both directions. Only times differ between runs."""
    require_tool("etcd")
    ports: dict[str, str] = {}
    ran = 0
    with ExitStack() as stack:
        for kind, folder, port, block in _STEP.findall((REPOSITORY / "docs" / "move-from-etcd.md").read_text()):
            if kind:
                server = _server(kind, tmp_path, folder)
                stack.enter_context(running(server))
                ports[port] = str(server.port)
            else:
                ran += _run_block(block, ports, tmp_path)
    assert ran >= 13
    assert len(ports) == 3


DATA_DIR = "/var/lib/trimaran/data"
[EDITS] = re.findall(r"```yaml\n(.*?)```", (REPOSITORY / "docs/move-from-etcd.md").read_text(), re.DOTALL)
ETCD_YML = """
name: {name}
data-dir: etcd-data
listen-client-urls: {client}
advertise-client-urls: {client}
listen-peer-urls: {peer}
initial-advertise-peer-urls: {peer}
initial-cluster: {cluster}
client-transport-security: &files
  cert-file: ../member.crt
  key-file: ../member.key
  trusted-ca-file: ../ca.crt
  client-cert-auth: true
peer-transport-security: *files
"""


@pytest.mark.cluster
def test_three_members_move_with_their_certificates_and_users_and_roll_back(tmp_path):
    require_tool("etcd")
    folder, names = tmp_path / "work", ["db1", "db2", "db3"]
    places = {f"{name}:{port}": f"127.0.0.1:{free_port()}" for name in names for port in (2379, 2380)}
    _write_etcd_files(folder, names, places)
    [copy], [start] = (steps("docs/move-from-etcd.md", drill) for drill in ("copy", "start"))
    # The reader would replace the page's ports by those of one member.
    copy, start = (re.sub(r"db\d:\d+", lambda found: places[found[0]], block) for block in (copy, start))
    restore = start.partition("&&\n")[0].replace(DATA_DIR, "trimaran-data")
    endpoints = ",".join(f"https://{places[f'{name}:2379']}" for name in names)
    etcdctl = f"etcdctl --endpoints {endpoints} --cacert ca.crt --cert root.crt --key root.key"
    as_root, as_app = f"{etcdctl} --user root:secret", f"{etcdctl} --user app:other"

    def start_all(command):
        for name in names:
            reader.start(f"(cd {name} && exec {command})")

    with Reader(folder, PASSWORD="secret") as reader:
        reader.run("unset ETCDCTL_ENDPOINTS")
        start_all("etcd --config-file etcd.yml")
        reader.run(f"eventually '{etcdctl} endpoint health'")
        for step in (
            *("user add root:secret", "user grant-role root root", "user add app:other", "role add app"),
            *("role grant-permission app readwrite app/ --prefix", "user grant-role app app", "put app/old 1"),
            "auth enable",
        ):
            reader.run(f"{etcdctl} {step}")

        reader.run(copy)
        reader.run("kill $(jobs -p); wait")
        for name in names:
            own = restore.replace("--name db1", f"--name {name}")
            own = own.replace(f"urls https://{places['db1:2380']}", f"urls https://{places[f'{name}:2380']}")
            reader.run(f"cp moved.db {name} && (cd {name} && {own})")
        start_all("trimaran serve --config-file trimaran.yml")  # as the service does
        reader.run(f"eventually '{as_root.replace('etcdctl', 'trimaran')} doctor'")
        reader.run(f"{as_app} put app/new 2 && {as_app} get app/ --prefix", "OK\napp/new\n2\napp/old\n1\n")
        reader.run(f"{as_app} put other 3", "...\nError: etcdserver: permission denied\n")

        reader.run("kill $(jobs -p); wait")
        start_all("etcd --config-file etcd.yml")
        reader.run(f"eventually '{as_root} alarm disarm'")
        reader.run(f"eventually '{as_app} put app/back 4'")
        reader.run(f"{as_app} get app/ --prefix", "app/back\n4\napp/old\n1\n")


def _write_etcd_files(folder, names, places):
    folder.mkdir()
    authority = trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.crt")
    for name in ("member", "root"):
        issued = authority.issue_cert("127.0.0.1", common_name=name)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.crt")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
    cluster = ",".join(f"{name}=https://{places[f'{name}:2380']}" for name in names)
    for name in names:
        client, peer = (f"https://{places[f'{name}:{port}']}" for port in (2379, 2380))
        (folder / name).mkdir()
        of_etcd = ETCD_YML.format(name=name, client=client, peer=peer, cluster=cluster)
        (folder / name / "etcd.yml").write_text(of_etcd)
        edited = of_etcd.replace("data-dir: etcd-data\n", EDITS.replace(DATA_DIR, "trimaran-data"))
        (folder / name / "trimaran.yml").write_text(edited)


def _server(kind: str, tmp_path: Path, folder: str) -> Server:
    describe = etcd if kind == "etcd" else trimaran
    server = describe(tmp_path / f"{folder}-{free_port()}")
    server.command[server.command.index("--data-dir") + 1] = str(tmp_path / folder)
    return server


def _run_block(block: str, ports: dict[str, str], folder: Path) -> int:
    """Run the commands of a block; return their number."""
    environment = {
        **ETCDCTL_ENV,
        "PATH": f"{folder / 'bin'}:/usr/local/bin:/usr/bin:/bin",
        "PYTHONPATH": PYTHONPATH,
        "LC_ALL": "C.UTF-8",
    }
    (folder / "bin").mkdir(exist_ok=True)
    (folder / "bin" / "trimaran").write_text(f'#!/bin/sh\nexec {sys.executable} -m trimaran "$@"\n')
    (folder / "bin" / "trimaran").chmod(0o755)
    commands = re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]
    for each in commands:
        command, _, output = each.partition("\n")
        asked = re.sub(r"127\.0\.0\.1:(\d+)", lambda found: f"127.0.0.1:{ports[found[1]]}", command)
        done = subprocess.run(
            ["/bin/bash", "-c", asked],
            env=environment,
            cwd=folder,
            capture_output=True,
            text=True,
            timeout=_DEADLINE_S,
            check=False,
        )
        assert _without_seconds(done.stdout) == _without_seconds(output), f"{command}\n{done.stderr}"
    return len(commands)


def _without_seconds(text: str) -> str:
    return re.sub(r"\d+\.\d\d s\b", "some s", text).strip("\n")
