"""The examples in docs/plugins/ work as printed, against a real server."""

import os
import re
import subprocess
import sys
import tomllib
from functools import partial
from hashlib import sha256

import grpc
import pytest
import trio
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

from tests.build import REPOSITORY, python_path
from tests.doc_examples import shown
from tests.plugins.tasks.running import under_trio, until
from tests.servers import free_port, require_tool, running, trimaran
from trimaran import connect_blocking, errors, open_node
from trimaran.client import Permission


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / "docs" / "plugins" / page).read_text(), re.DOTALL)


def register(pyproject, site):
    """Lay a project's entry points out as pip does."""
    project = tomllib.loads(pyproject)["project"]
    info = site / f"{project['name'].replace('-', '_')}-0.1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {project['name']}\nVersion: 0.1\n")
    [(group, points)] = project["entry-points"].items()
    (info / "entry_points.txt").write_text(f"[{group}]\n" + "".join(f"{a} = {b}\n" for a, b in points.items()))


def install(page, modules, site):
    register(blocks(page, "toml")[0], site)
    for module, source in zip(modules, blocks(page, "python"), strict=False):
        (site / module).write_text(source)


def python(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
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


def serve_flags(page):
    return re.search(r"^trimaran serve (.*)", blocks(page, "sh")[0], re.MULTILINE)[1]


def enable_auth(client):
    client.auth.user_add("root", no_password=True)
    client.auth.user_grant_role("root", "root")
    client.auth.enable()


@pytest.mark.long
@pytest.mark.parametrize(("page", "name"), [("storage.md", "simple"), ("transport.md", "lan"), ("auth.md", "apikeys")])
def test_documented_plugin_passes_its_contract_and_serves_across_a_restart(page, name, tmp_path, monkeypatch):
    site = tmp_path / "site"
    install(page, [f"{name}.py", f"test_{name}.py"], site)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(site)]))
    monkeypatch.chdir(site)
    python("-m", "pytest", "-q", "--tb=short", f"--basetemp={tmp_path / 't'}")
    flags = serve_flags(page).replace("2380", str(free_port())).replace("$HASH", sha256(b"key").hexdigest()).split()
    with running(trimaran(tmp_path, *flags)) as server, connect_blocking(server.address) as client:
        client.put("k", b"v")
        if page == "auth.md":
            enable_auth(client)
    with running(trimaran(tmp_path, *flags)) as server, connect_blocking(server.address, token="key") as client:
        assert client.get("k").value == b"v"


@pytest.mark.long
@pytest.mark.parametrize("source", ["flags", "file"])
def test_redis_example_serves_redis_cli_beside_grpc(source, tmp_path, monkeypatch):
    program, port = require_tool("redis-cli"), str(free_port())

    def redis(*words):
        command = [program, "-h", "127.0.0.1", "-p", port, "--no-auth-warning", "--no-raw", *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout.strip()

    example = REPOSITORY / "docs" / "examples" / "redis_frontend"
    register((example / "pyproject.toml").read_text(), tmp_path / "site")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([python_path(), str(tmp_path / "site"), str(example)]))
    flags = serve_flags("frontend.md").replace("6379", port).split()
    if source == "file":
        file = tmp_path / "member.toml"
        file.write_text(
            f'frontend = ["etcd", "redis"]\n[plugins.frontend.redis]\nlisten-urls = ["tcp://127.0.0.1:{port}"]'
        )
        flags = ["--config-file", str(file)]
    with running(trimaran(tmp_path, *flags)) as server, connect_blocking(server.address) as client:
        assert "redis" in python("-m", "trimaran", "config", "show", *flags)
        assert redis("SET", "k", "a\r\nb") == "OK"
        assert client.get("k").value == b"a\r\nb"
        assert redis("get", "k") == r'"a\r\nb"'
        assert redis("DEL", "k", "k", "missing") == "(integer) 1"
        assert redis("GET", "k") == "(nil)"
        assert redis("GET").startswith("(error) ERR use GET")
        assert redis("GET", "").startswith("(error)")

        client.auth.role_add("own")
        client.auth.role_grant_permission("own", Permission.readwrite("k"))
        client.auth.user_add("alice", "secret")
        client.auth.user_grant_role("alice", "own")
        enable_auth(client)
        alice = partial(redis, "--user", "alice", "--pass", "secret")
        assert alice("SET", "k", "v") == "OK"
        assert "permission denied" in alice("DEL", "k", "other")
        assert alice("GET", "k") == '"v"'
        assert "user name is empty" in redis("GET", "k")
        assert "authentication failed" in redis("AUTH", "alice", "wrong")


def defined(page, name):
    module = {}
    exec(blocks(page, "python")[-1], module)
    return module[name]


@under_trio
async def test_hook_of_the_overview_works():
    async with open_node(storage="memory", admission=[defined("index.md", "trimaran_admission")()]) as node:
        await node.put("k", b"v")
        with pytest.raises(errors.ApiError, match="must not be empty"):
            await node.put("k", b"")


@under_trio
async def test_documented_task_calls_asyncio():
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    task = partial(defined("tasks.md", "forward"), port=listener.socket.getsockname()[1])
    async with listener, open_node(storage="memory", tasks=[task]) as node:
        await until(lambda: node.node.member.activity.streams)
        await node.put("alerts/disk", b"full")
        async with await listener.accept() as stream:
            assert await stream.receive_some() == b"full"
