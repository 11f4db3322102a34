"""etcd settings that need a running server: auto-TLS, a separate log disk, hosts, log outputs, discovery."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.name
import dns.rcode
import dns.resolver
import dns.rrset
import pytest
import trio

from tests.servers import Server, child_environment, free_port, running, trimaran
from trimaran.client import open_node
from trimaran.hooks.storage import StorageError, StorageForeignError
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_client import connect
from trimaran_host.starting.discovery import in_dns
from trimaran_settings.config_file import read_config_file


def unverified() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def get(url: str, key: str, **tls: str) -> bytes | None:
    async def main() -> bytes | None:
        async with connect(url, **tls) as client:
            found = await client.get(key)
            return None if found is None else found.value

    return trio.run(main)


def test_auto_tls_generates_a_certificate_and_reuses_it(tmp_path: Path) -> None:
    member = trimaran(tmp_path, "--auto-tls", tls=unverified())
    cert = tmp_path / "data" / "fixtures" / "client" / "cert.pem"
    with running(member):
        first = cert.read_bytes()
        assert get(member.url, "nothing", ca_file=str(cert)) is None
    with running(member):
        assert cert.read_bytes() == first
    assert cert.with_name("key.pem").stat().st_mode & 0o777 == 0o600
    cert.with_name("key.pem").unlink()
    with running(member):
        assert cert.read_bytes() != first


def test_peer_auto_tls_encrypts_with_self_signed_certificates(tmp_path: Path) -> None:
    urls = {name: f"https://127.0.0.1:{free_port()}" for name in ("a", "b", "c")}

    async def serve(name: str, done: trio.Event, ready: dict[str, trio.Event]) -> None:
        async with open_node(
            name=name,
            data_dir=tmp_path / name,
            storage="memory",
            listen_peer_urls=[urls[name]],
            initial_advertise_peer_urls=[urls[name]],
            initial_cluster=",".join(f"{each}={url}" for each, url in urls.items()),
            peer_auto_tls=True,
        ) as node:
            await node.put(name, b"v")
            ready[name].set()
            await done.wait()

    async def main() -> None:
        done, ready = trio.Event(), {name: trio.Event() for name in urls}
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for name in urls:
                    nursery.start_soon(serve, name, done, ready)
                for each in ready.values():
                    await each.wait()
                done.set()

    trio.run(main)


def test_log_can_use_a_separate_directory(tmp_path: Path) -> None:
    data, disk, other = tmp_path / "data", tmp_path / "disk", tmp_path / "other"

    async def put_and_count(wal_dir: Path | None) -> int:
        settings = {} if wal_dir is None else {"wal_dir": wal_dir}
        async with open_node(data_dir=data, **settings) as node:  # type: ignore[arg-type]
            await node.put(f"{time.monotonic_ns()}", b"v")
            return (await node.get_prefix("", count_only=True)).count

    disk.mkdir()
    (disk / "lost+found").mkdir()
    assert trio.run(put_and_count, disk) == 1
    assert len(os.listdir(disk)) > 1
    assert not (data / "log").exists()
    assert (
        (data / "format").read_text().startswith("trimaran data directory 2\n")
    )  # so an older release refuses the directory, and does not begin a new log
    assert trio.run(put_and_count, None) == 2  # the directory now remembers where its log is
    with pytest.raises(StorageForeignError, match=f"is in {disk}, not in --wal-dir {other}"):
        trio.run(put_and_count, other)
    disk.rename(other)
    for wal_dir in (None, disk, other):
        with pytest.raises(StorageError, match=f"is in {disk}, which is missing"):
            trio.run(put_and_count, wal_dir)
    assert not disk.exists()


def test_wal_dir_is_rejected_if_it_holds_another_log_or_the_member_has_one(tmp_path: Path) -> None:
    async def start(data_dir: str, wal_dir: str = "") -> None:
        settings = {"wal_dir": tmp_path / wal_dir} if wal_dir else {}
        async with open_node(data_dir=tmp_path / data_dir, **settings):  # type: ignore[arg-type]
            pass

    trio.run(start, "one", "log")
    with pytest.raises(StorageForeignError, match="is not empty"):
        trio.run(start, "two", "log")
    trio.run(start, "three")
    with pytest.raises(StorageForeignError, match="how to move the log"):
        trio.run(start, "three", "new")
    assert not (tmp_path / "new").exists()
    # As the documentation says.
    (tmp_path / "new").mkdir()
    shutil.move(tmp_path / "three" / "log", tmp_path / "new" / "log")
    (tmp_path / "three" / "log-dir").symlink_to(tmp_path / "new")
    trio.run(start, "three", "new")
    assert (tmp_path / "three" / "format").read_text().startswith("trimaran data directory 2\n")
    trio.run(start, "nested", "nested/wal")


def test_plain_http_accepts_only_whitelisted_hosts(tmp_path: Path) -> None:
    def ask(member: Server, host: str) -> tuple[int, str]:
        connection = http.client.HTTPConnection("127.0.0.1", member.port, timeout=10)
        connection.request("GET", "/version", headers={"Host": host})
        with contextlib.closing(connection), connection.getresponse() as answer:
            return answer.status, answer.read().decode()

    with running(trimaran(tmp_path, "--host-whitelist=127.0.0.1,Good.example", "--storage=memory")) as member:
        assert ask(member, "good.example:2379")[0] == 200
        status, text = ask(member, "evil.example")
        assert (status, "evil.example" in text, "--host-whitelist" in text) == (421, True, True)
        assert get(member.url, "gRPC has no such rule") is None


def test_logs_go_to_the_configured_outputs(tmp_path: Path) -> None:
    file = tmp_path / "member.log"
    flags = (f"--log-outputs=stdout,{file}", "--log-format=json", "--storage=memory")
    with running(trimaran(tmp_path / "member", *flags)) as member:
        file.rename(tmp_path / "old.log")
    kept = (tmp_path / "old.log").read_text() + file.read_text()
    assert kept == member.log_path.read_text()
    assert [json.loads(line)["event"] for line in file.read_text().splitlines()][-1] == "stopped"


def test_three_members_discover_each_other_through_another_cluster(tmp_path: Path) -> None:
    def member(name: str, endpoint: str) -> Server:
        peer = f"http://127.0.0.1:{free_port()}"
        found = trimaran(
            tmp_path / name, f"--discovery-endpoints={endpoint}", "--discovery-token=new", "--storage=memory"
        )
        found.command += ["--name", name, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        return found

    with running(trimaran(tmp_path / "known", "--storage=memory")) as known:
        lost = member("lost", known.url)
        refused = subprocess.run(lost.command, env=child_environment(), capture_output=True, text=True, check=False)
        assert refused.returncode == 1
        assert "etcdctl put /_etcd/registry/new/_config/size 3" in refused.stderr

        async def size() -> None:
            async with connect(known.url) as client:
                await client.put("/_etcd/registry/new/_config/size", b"3")

        trio.run(size)
        three = [member(name, known.url) for name in "abc"]
        try:
            for each in three:
                each.launch()
            for each in three:
                each.wait_healthy()

            connection = http.client.HTTPConnection("127.0.0.1", three[0].port, timeout=10)
            connection.request("POST", "/v3/cluster/member/list", "{}")
            with contextlib.closing(connection), connection.getresponse() as answer:
                assert {each["name"] for each in json.loads(answer.read())["members"]} == {"a", "b", "c"}
            late = subprocess.run(lost.command, env=child_environment(), capture_output=True, text=True, check=False)
            assert "already has all 3 members" in late.stderr
        finally:
            for each in three:
                each.kill()


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, list[int]]]:
    """Fill in {name: ports on localhost}; a name server then responds with SRV records, or fails if there are none."""
    known: dict[str, list[int]] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))

        def serve_dns() -> None:
            while (request := server.recvfrom(4096))[0] != b"end":
                question = dns.message.from_wire(request[0])
                response = dns.message.make_response(question)
                name = question.question[0].name
                ports = known.get(name.to_text(omit_final_dot=True))
                if ports is None:
                    response.set_rcode(dns.rcode.NXDOMAIN)
                elif not ports:
                    response.set_rcode(dns.rcode.SERVFAIL)
                else:
                    records = [f"0 0 {port} localhost." for port in ports]
                    response.answer.append(dns.rrset.from_text(name, 1, "IN", "SRV", *records))
                server.sendto(response.to_wire(), request[1])

        thread = threading.Thread(target=serve_dns)
        thread.start()
        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers, resolver.port = ["127.0.0.1"], server.getsockname()[1]
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)
        yield known
        server.sendto(b"end", server.getsockname())
        thread.join()


def test_dns_discovery_uses_the_search_list_and_survives_partial_failures(records: dict[str, list[int]]) -> None:
    config = NodeConfig(name="m", initial_advertise_peer_urls=("http://127.0.0.1:1",))
    dns.resolver.default_resolver.search = [dns.name.from_text(name) for name in ("broken.test", "team.test")]
    records["_etcd-server-ssl._tcp.store"] = records["_etcd-server._tcp.store.broken.test"] = []
    with pytest.raises(ConfigError, match=r"cannot look up _etcd-server-ssl\._tcp\.store.*SERVFAIL"):
        in_dns(config, "store", "")
    records["_etcd-server._tcp.store.team.test"] = [1]
    assert in_dns(config, "store", "") == ["m=http://localhost:1"]
    with pytest.raises(ConfigError, match="cannot look up"):
        in_dns(config, "store.", "")


def test_yaml_may_have_tabs_between_tokens(tmp_path: Path) -> None:
    file = tmp_path / "etcd.conf.yml"
    file.write_text('name:\t\t"a\tb"\t\n\t# note\nmax-txn-ops\t:\t5\t# note\ncipher-suites:\t[A,\tB]\n')
    assert read_config_file(file).values == {"name": "a\tb", "max-txn-ops": 5, "cipher-suites": ["A", "B"]}


def test_members_discover_each_other_through_dns(records: dict[str, list[int]]) -> None:
    ports = sorted(free_port() for _ in range(3))
    configs = [
        NodeConfig(name=f"m{n}", initial_advertise_peer_urls=(f"http://127.0.0.1:{port}",))
        for n, port in enumerate(ports)
    ]
    with pytest.raises(ConfigError, match="has no SRV records"):
        in_dns(configs[0], "example.org", "")
    records["_etcd-server._tcp.example.org"] = ports
    assert in_dns(configs[1], "example.org", "") == [
        f"{name}=http://localhost:{port}" for name, port in zip(("0", "m1", "1"), ports, strict=True)
    ]
    records["_etcd-server-ssl-x._tcp.example.org"] = ports[:1]
    assert in_dns(configs[0], "example.org", "x") == [f"m0=https://localhost:{ports[0]}"]
