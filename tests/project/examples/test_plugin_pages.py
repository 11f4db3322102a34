"""The examples in docs/plugins/services.md and commands.md work as printed, against a real server."""

import os
import re
import subprocess
import sys
import tomllib

import grpc
import pytest
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

from tests.build import REPOSITORY, python_path
from tests.doc_examples import shown
from tests.servers import running, trimaran


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / "docs" / "plugins" / page).read_text(), re.DOTALL)


def install(page, modules, site):
    """Lay the page's modules and entry points out as pip does."""
    project = tomllib.loads(blocks(page, "toml")[0])["project"]
    info = site / f"{project['name'].replace('-', '_')}-0.1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {project['name']}\nVersion: 0.1\n")
    [(group, points)] = project["entry-points"].items()
    (info / "entry_points.txt").write_text(f"[{group}]\n" + "".join(f"{a} = {b}\n" for a, b in points.items()))
    for module, source in zip(modules, blocks(page, "python"), strict=False):
        (site / module).write_text(source)


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
def test_documented_service_and_command_work(tmp_path, monkeypatch):
    install("services.md", ["counter.py"], tmp_path / "site")
    install("commands.md", ["count_plugin.py", "count_command.py"], tmp_path / "site")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(tmp_path / "site")]))
    member = trimaran(tmp_path, "--services", "counter")
    with running(member) as server, grpc.insecure_channel(server.address) as channel:
        follow = channel.unary_stream("/example.Counter/Follow", BytesValue.SerializeToString, Int64Value.FromString)
        values = follow(BytesValue(value=b"visits"), timeout=60)
        assert next(values).value == 0
        client = blocks("services.md", "python")[1].replace("127.0.0.1:2379", server.address)
        assert python("-c", client) == "1\n"
        assert next(values).value == 1
        [(curl, output)] = shown("plugins/services.md")
        command = ["bash", "-c", curl.replace("127.0.0.1:2379", server.address)]
        assert subprocess.check_output(command, text=True).splitlines() == output
        assert next(values).value == 2
        values.cancel()
        assert python("-m", "trimaran", "count", "counters/", "--endpoints", server.address) == "1\n"
        assert python("-m", "trimaran", "--endpoints", server.address, "count", "counters/") == "1\n"
