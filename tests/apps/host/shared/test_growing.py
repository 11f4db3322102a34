"""The same line with a server, a cluster, PostgreSQL and a URL; and the command line on a directory."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event

import anyio
import pytest

from tests.apps.host.shared.hosts import counting, has_host, has_limit, holding, refusal, replace_host, until
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.order.server import one_postgres
from tests.servers import child_environment, free_port, running, trimaran
from trimaran import StartupError, StoreConflictError, connect_blocking, errors, open_store_blocking
from trimaran_client.remote import channel


def test_line_connects_to_a_server_and_never_replaces_it(tmp_path, caplog):
    data = tmp_path / "data"
    with (
        running(trimaran(tmp_path, "--max-txn-ops=5")) as server,
        open_store_blocking(data, client_options={"dial_timeout_s": 2}) as store,
    ):
        open_store_blocking(data, max_txn_ops=5).close()
        open_store_blocking(data, max_txn_ops=128).close()
        until(lambda: "max_txn_ops is 5 there and the default here" in caplog.text)
        with pytest.raises(StoreConflictError, match="storage is the default there"):
            open_store_blocking(data, storage="lmdb")
        with holding("held = trimaran.open_store_blocking('data').lock('jobs', ttl_s=3600).__enter__()", tmp_path):
            server.stop()
        with pytest.raises(errors.NotSent, match="`trimaran serve` has stopped"):
            store.get("k")
        assert not has_host(data)
        server.start()
        with store.lock("jobs", timeout_s=DEADLINE_S), open_store_blocking(server.url) as remote:
            assert remote.get_prefix("jobs").count == 1
        store.auth.user_add("root", "secret")
        store.auth.user_grant_role("root", "root")
        store.auth.enable()
        with pytest.raises(errors.UserEmpty):
            store.get("k")


def test_settings_are_not_dropped_when_a_server_restarts(tmp_path, caplog):
    data = tmp_path / "data"
    with running(trimaran(tmp_path, "--max-txn-ops=5")) as server:
        assert not (data / "trimaran.run/socket").exists(), "nothing has requested it"
        with connect_blocking(str(data)) as client:
            assert client.get("k") is None
        server.kill()
        with pytest.raises(StartupError, match="`trimaran serve` has stopped"):
            open_store_blocking(data, listen_peer_urls="http://127.0.0.1:0", open_timeout_s=0.1)
        open_store_blocking(data, listen_peer_urls="http://127.0.0.1:0", max_txn_ops=5).close()
        server.start()
        with open_store_blocking(data, max_txn_ops=5):
            server.stop()
            server.command.pop()
            server.start()
            until(lambda: "max_txn_ops is the default there" in caplog.text)
    (data / "trimaran.run/terms").unlink()
    open_store_blocking(data).close()


def test_server_that_starts_during_a_dial_is_checked_before_it_gets_a_call(tmp_path, monkeypatch):
    async def late_dial(*arguments):
        is_dialling.set()
        await anyio.to_thread.run_sync(has_restarted.wait, DEADLINE_S)
        return await dial(*arguments)

    data, policy = tmp_path / "data", tmp_path / "policy.toml"
    policy.write_text("[roles.all]\nembedded = true\nadmin = true")
    guarded = {"authorization": "policy", "policy_file": policy}
    dial, is_dialling, has_restarted = channel.dial, Event(), Event()
    with running(trimaran(tmp_path, "--authorization=policy", f"--policy-file={policy}")) as server:
        monkeypatch.setattr(channel, "dial", late_dial)
        with open_store_blocking(data, client_options={"dial_timeout_s": 3}, **guarded) as store:
            assert is_dialling.wait(DEADLINE_S)
            server.stop()
            del server.command[-2:]
            server.start()
            has_restarted.set()
            with pytest.raises(errors.NotSent, match="authorization is the default there and 'policy' here"):
                store.put("k", b"v")


def check_reload(old, location, **settings):
    with open_store_blocking(location, max_txn_ops=8, **settings) as new, new.lock("reload", ttl_s=3600) as lock:
        old.close()
        until(lambda: has_limit(new))
        assert new.txn(compare=[lock.held])


def check_members(folder, names):
    """Each name stands for a machine."""
    with ThreadPoolExecutor(len(names)) as pool, ExitStack() as stack:
        opened = pool.map(lambda name: open_store_blocking("cluster.toml", name=name), names)
        first, second, *_ = map(stack.enter_context, opened)
        program = "held = trimaran.open_store_blocking('cluster.toml', name='a').lock('jobs', ttl_s=3600).__enter__()"
        with holding(program, folder), first.watch("k") as watch:
            assert len(first.cluster.members()) == len(names)
            replace_host(folder / "a")
            assert second.get_prefix("jobs").count == 1
            second.put("k", b"v")
            assert watch.next(DEADLINE_S).kv.value == b"v"
        with second.lock("jobs", timeout_s=DEADLINE_S) as lock:
            assert first.txn(compare=[lock.held])
        check_reload(first, "cluster.toml", name="a")
    assert not any(has_host(folder / name) for name in names)


@pytest.mark.long
@pytest.mark.cluster
def test_processes_share_a_member_of_a_cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    members = "".join(f'[members.{name}]\npeer-urls = "http://127.0.0.1:{free_port()}"\n' for name in "abc")
    (tmp_path / "cluster.toml").write_text('data-dir = "{name}"\n' + members)
    with pytest.raises(TimeoutError, match="waiting for its cluster"):
        open_store_blocking("cluster.toml", name="a", open_timeout_s=2)
    until(lambda: not has_host(tmp_path / "a"))
    check_members(tmp_path, "abc")
    assert "a member of a cluster" in refusal(tmp_path / "a")


@pytest.mark.long
@pytest.mark.cluster
def test_processes_share_a_member_over_postgresql(tmp_path, monkeypatch):
    with one_postgres() as server:
        monkeypatch.chdir(tmp_path)
        common = f'data-dir = "{{name}}"\norder = "postgresql"\norder-option = "dsn={server.dsn()}"\n'
        (tmp_path / "cluster.toml").write_text(common + "[members.a]\n[members.b]")
        check_members(tmp_path, "ab")


@pytest.mark.long
@pytest.mark.cluster
def test_commands_reach_an_encrypted_store_by_its_directory(tmp_path):
    name = "my data " * 15 + "dir"
    options = {"cwd": tmp_path, "env": child_environment() | {"ETCDCTL_ENDPOINTS": f"./{name}"}, "text": True}

    @contextmanager
    def start(words):
        command = [sys.executable, "-m", "trimaran", *words.split()]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options) as process:
            try:
                yield process
            finally:
                process.kill()

    def output(words, code=0):
        with start(words) as process:
            text = process.communicate(timeout=DEADLINE_S)[0]
        assert process.returncode == code, text
        return text

    output("encryption add-key data.key")
    encryption = {"wrapper.encrypted": {"key_file": tmp_path / "data.key"}}
    with open_store_blocking(tmp_path / name, wrappers="encrypted", plugin_options=encryption) as store:
        store.put("k", b"v")
        assert output("get k") == "k\nv\n"
        assert "1 member" in output("top --once --interval 100ms")
        assert "unreachable" not in output("doctor")
        output("snapshot save saved.db --plaintext")
        output("snapshot status saved.db")
        with start("watch k --rev 1") as watch:
            lines = [watch.stdout.readline() for _ in range(3)]
        assert lines == ["PUT\n", "k\n", "v\n"]
    assert output("get k") == "k\nv\n"


@pytest.mark.long
@pytest.mark.cluster
def test_processes_share_a_learner_that_has_to_catch_up(tmp_path):
    first_url, url = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    first = {"name": "a", "listen_peer_urls": first_url, "initial_advertise_peer_urls": first_url}
    settings = {"name": "b", "listen_peer_urls": url, "initial_advertise_peer_urls": url}
    settings |= {"initial_cluster": f"a={first_url},b={url}", "initial_cluster_state": "existing"}
    with open_store_blocking(tmp_path / "a", snapshot_count=10, snapshot_catchup_entries=5, **first) as voter:
        voter.cluster.add([url], learner=True)
        for total in (100, 200):
            for _ in range(100):
                voter.increment("n")
            with open_store_blocking(tmp_path / "b", **settings) as learner:
                assert int(learner.get("n").value) == total
                program = f"held = trimaran.open_store_blocking('b', **{settings}).lock('jobs', ttl_s=3600).__enter__()"
                with holding(program, tmp_path):
                    assert voter.get_prefix("jobs").count == 1
                with learner.lock("jobs", timeout_s=DEADLINE_S) as lock:
                    assert voter.txn(compare=[lock.held])
                with counting(voter.namespace("other/")):  # so that the successor has to catch up too
                    check_reload(learner, tmp_path / "b", **settings)
