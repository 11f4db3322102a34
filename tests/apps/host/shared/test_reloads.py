"""Processes with new settings or another release join the running host, and replace it when the old ones have left."""

import json
import os
import signal
import socket
from functools import partial

import pytest

import trimaran
from tests.apps.host.shared.hosts import (
    counting,
    has_host,
    has_limit,
    holding,
    hosts,
    releases,
    replace_host,
    until,
)
from tests.compatibility.released.released_build import PREVIOUS_VERSION, package_path, previous_release, released_build
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import cli
from tests.servers import free_port
from trimaran import errors, open_store_blocking
from trimaran_client.process.file_locks import is_locked
from trimaran_host.shared import attachment, decision
from trimaran_host.shared.differences import differences
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms

OPENING = "store = trimaran.open_store_blocking('data', open_timeout_s=120)"


@pytest.mark.long
def test_new_setting_takes_effect_when_the_last_old_process_has_left(tmp_path, caplog):
    data = tmp_path / "data"
    with holding(OPENING, tmp_path) as old, open_store_blocking(data, max_txn_ops=8) as new:
        until(lambda: "max_txn_ops is the default there and 8 here. The change is pending" in caplog.text)
        assert not has_limit(new)
        with new.lock("jobs") as lock, new.watch("k") as watch:
            with counting(new):
                old.kill()
                until(lambda: has_limit(new))
            assert new.txn(compare=[lock.held], success=[trimaran.Put("k", b"v")])
            assert watch.next(DEADLINE_S).kv.value == b"v"
    assert len(hosts(data)) == 2


@pytest.mark.long
def test_hosts_do_not_alternate_when_they_are_killed_during_a_reload(tmp_path, monkeypatch):
    data, patience = tmp_path / "data", "trimaran_host.shared.decision.PATIENCE_S"
    monkeypatch.setattr(patience, DEADLINE_S)
    with holding(OPENING, tmp_path) as old, open_store_blocking(data, max_txn_ops=8) as new:
        replace_host(data)
        assert not has_limit(new)
        monkeypatch.setattr(patience, 0)
        old.send_signal(signal.SIGSTOP)
        replace_host(data)
        assert has_limit(new), "a paused process does not keep the store down"
        old.send_signal(signal.SIGCONT)
        for _ in range(2):
            replace_host(data)
            assert has_limit(new)


@pytest.mark.long
@pytest.mark.parametrize(
    "name", ["tasks", "listen_client_urls", "listen_metrics_urls", "listen_peer_urls", "log_outputs"]
)
def test_old_host_stays_if_the_new_settings_cannot_work(tmp_path, caplog, name):
    with socket.create_server(("127.0.0.1", 0)) as taken, open_store_blocking(tmp_path) as old:
        wrong = {"tasks": "missing", "log_outputs": str(tmp_path / "missing/log")}
        value = wrong.get(name, f"http://127.0.0.1:{taken.getsockname()[1]}")
        with open_store_blocking(tmp_path, **{name: value}) as new:
            old.close()
            until(lambda: "cannot take effect" in caplog.text)
            new.put("k", b"v")
    assert len(hosts(tmp_path)) == 1


@pytest.mark.long
@pytest.mark.parametrize("name", ["public", "app@1"])
def test_successor_takes_over_the_old_hosts_listeners(tmp_path, name):
    peer = f"http://127.0.0.1:{free_port()}"
    urls = [f"http://127.0.0.1:{free_port()}", f"unix://{tmp_path}/{name}"]
    opening = partial(open_store_blocking, tmp_path / "data", listen_client_urls=urls)
    with opening(initial_cluster=f"default={peer}") as old, opening(listen_peer_urls=peer, max_txn_ops=8) as new:
        if name != "public":
            (tmp_path / "data/trimaran.run/ports").write_text("damaged")
        old.close()
        until(lambda: has_limit(new))


@pytest.mark.long
def test_working_settings_replace_those_whose_hosts_keep_failing(tmp_path, caplog):
    with socket.create_server(("127.0.0.1", 0)) as taken, open_store_blocking(tmp_path) as old:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        (tmp_path / "trimaran.run/ports").unlink()  # so that the successor's check misses the mistake
        with open_store_blocking(tmp_path, listen_peer_urls=url):
            old.close()
            until(lambda: "the store has no host" in caplog.text)
            with open_store_blocking(tmp_path, open_timeout_s=DEADLINE_S) as reverted:
                assert reverted.increment("n") == 1


@pytest.mark.long
def test_reload_keeps_encryption_and_a_policy(tmp_path):
    cli("encryption", "add-key", key := str(tmp_path / "data.key"))
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{prefix = "app/", access = "readwrite"}]')
    encrypted = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": key}}}
    opening = partial(open_store_blocking, tmp_path / "data", authorization="policy", policy_file=policy, **encrypted)
    with opening() as old, opening(max_txn_ops=8) as new:
        with counting(new.namespace("app/")):
            old.close()
            until(lambda: has_limit(new))
        with pytest.raises(errors.PermissionDenied):
            new.get("other")


@pytest.mark.long
def test_superseded_settings_return_only_after_a_wait(tmp_path, monkeypatch):
    def count_poll(facts, me, is_due=decision._is_due):
        polls.extend([] if facts.is_in_use else [me])
        return is_due(facts, me)

    data, polls = tmp_path / "data", []
    monkeypatch.setattr(decision, "SUPERSEDED_S", 1e9)
    monkeypatch.setattr(attachment, "_PENDING_POLL_S", 0.05)
    with open_store_blocking(data, client_options={"dial_timeout_s": DEADLINE_S}) as old:
        with holding(OPENING.replace(")", ", max_txn_ops=8)"), tmp_path), monkeypatch.context() as paused:
            paused.setattr(attachment.Attachment, "turn", lambda *_: decision.Step.WAIT)
            replace_host(data)
            paused.undo()
            assert has_limit(old)
        monkeypatch.setattr(decision, "_is_due", count_poll)
        until(lambda: len(polls) > 10)
        assert has_limit(old)
        monkeypatch.setattr(decision, "SUPERSEDED_S", 0.5)
        until(lambda: not has_limit(old))


IDLE_TASK = """
import os, trio
from trimaran.hooks import hookimpl
from trimaran.hooks.tasks import RunsOn, TaskPlugin
async def run(client):
    await trio.sleep_forever()
@hookimpl
def trimaran_tasks():
    return TaskPlugin("idle", "", lambda options: run, RunsOn.ONE_MEMBER)
"""


@pytest.fixture
def next_hosts(tmp_path, monkeypatch):
    """Takes the source of a module, and returns settings that make a host run it when it starts."""

    def settings(source):
        path = tmp_path / f"task_{os.urandom(4).hex()}.py"
        path.write_text(f"{IDLE_TASK}\nif os.getpid() != {os.getpid()}: {source}")
        return {"tasks": [str(path)], "max_txn_ops": 8}

    monkeypatch.chdir(tmp_path)
    return settings


@pytest.mark.long
def test_hung_successor_does_not_disturb_the_old_host_and_ends_with_its_client(tmp_path, next_hosts):
    settings = next_hosts("open('hanging', 'w').close(); os.read(os.pipe()[0], 1)")
    with open_store_blocking("data") as old, open_store_blocking("data", **settings) as new:
        old.close()
        until((tmp_path / "hanging").exists)
        assert (new.increment("n"), has_limit(new)) == (1, False)
    until(lambda: not is_locked(RunDirectory(tmp_path / "data").next_lock) and not has_host(tmp_path / "data"))


@pytest.mark.long
def test_reload_on_a_full_disk_completes_when_there_is_space(tmp_path, next_hosts, caplog):
    settings = next_hosts("import resource as r; os.path.exists('full') and r.setrlimit(r.RLIMIT_FSIZE, (0, 0))")
    (tmp_path / "full").touch()
    patient = {"client_options": {"dial_timeout_s": DEADLINE_S}, "timeout_s": DEADLINE_S}
    with open_store_blocking("data") as old, open_store_blocking("data", **settings, **patient) as new:
        old.increment("n")
        old.close()
        until(lambda: "File too large" in caplog.text)
        assert (new.increment("n"), has_limit(new)) == (2, False)
        (tmp_path / "full").unlink()
        until(lambda: has_limit(new))
        assert new.increment("n") == 3


@pytest.mark.long
def test_changed_code_of_a_plugin_takes_effect(tmp_path):
    program = "import rules; store = trimaran.open_store_blocking('data', admission=[rules.admit], open_timeout_s=120)"
    (rules := tmp_path / "rules.py").write_text("def admit(request): return 'denied'")
    with holding(program, tmp_path) as old:
        rules.write_text("def admit(request): pass")
        with holding(program, tmp_path):
            old.kill()
            until(lambda: len(hosts(tmp_path / "data")) == 2)
            with trimaran.connect_blocking(str(tmp_path / "data")) as client:
                assert client.increment("n") == 1


@pytest.mark.long
def test_reload_from_the_last_release_and_back(tmp_path):
    data, older = tmp_path / "data", previous_release(tmp_path)
    with holding(OPENING, tmp_path, older) as old, open_store_blocking(data) as new:
        new.put("ttl/before", b"", ttl_s=3600)
        with counting(new):
            old.kill()
            until(lambda: len(hosts(data)) == 2)
        new.put("ttl/after", b"", ttl_s=3600)
        with holding(OPENING, tmp_path, older), trimaran.connect_blocking(str(data)) as reader:
            new.close()
            until(lambda: len(hosts(data)) == 3)
            assert [reader.lease_time_to_live(kv.lease).granted_ttl_s for kv in reader.get_prefix("ttl/")] == [3600] * 2
    assert releases(data) == [PREVIOUS_VERSION, trimaran.__version__, PREVIOUS_VERSION]


@pytest.mark.long
def test_process_of_the_last_release_can_start_a_host_after_an_upgrade_in_place(tmp_path):
    data, installed = tmp_path / "data", released_build(tmp_path / "installed")
    path = os.pathsep.join([package_path(installed), *filter(None, [os.environ.get("TRIMARAN_SITE")])])
    with holding(OPENING + "; store.put('k', b'v')", tmp_path, ["env", f"PYTHONPATH={path}"]):
        installed.rename(tmp_path / "removed")
        replace_host(data)
        with open_store_blocking(data) as new:
            assert new.get("k").value == b"v"
    assert releases(data) == [PREVIOUS_VERSION, trimaran.__version__]


@pytest.mark.parametrize(
    ("names", "is_unsafe"),
    [
        ("storage wal_dir order.postgresql.dsn wrappers wrapper.encrypted.key_file tasks.backup.key_file", True),
        ("authorization authorizer.policy.file client_cert_auth trusted_ca_file auth.oidc.issuer name", True),
        ("tasks admission observers max_txn_ops listen_client_urls auth_token_ttl storage.lmdb.x", False),
    ],
)
def test_only_storage_encryption_and_access_control_are_unsafe(names, is_unsafe):
    common = {"tasks.backup.url": "/backup", "tasks.backup.key_file": "0"}
    for name in names.split():
        terms = [Terms("0.6.0", common), Terms("0.6.0", common | {name: "1"})]
        assert [differences(one, other)[0].is_unsafe for one, other in (terms, terms[::-1])] == [is_unsafe] * 2


def test_omitted_backup_key_is_unsafe_only_beside_a_server_which_records_none():
    own = Terms("0.9.0", {"tasks.backup.url": "/backup"})
    keyed = [Terms("0.9.0", own.settings | {"tasks.backup.key_file": "/key"}, is_server) for is_server in (False, True)]
    found = [differences(own, each, named=["tasks.backup.key_file"])[-1] for each in keyed]
    assert [each.is_unsafe for each in found] == [False, True]
    assert differences(keyed[0], own)[-1].is_unsafe


@pytest.mark.parametrize("version", ["0.5.0", "0.6.1", "0.7.0", "0.8.0"])
def test_store_that_is_open_in_an_older_release_is_refused_until_that_has_stopped(tmp_path, version):
    (run := RunDirectory(tmp_path)).create()
    run.write_terms(older := Terms(version, {}))
    with run.add_client(older.digest), pytest.raises(trimaran.StoreConflictError) as refused:
        open_store_blocking(tmp_path)
    assert f"is open in trimaran {version}, which cannot run beside" in str(refused.value)
    assert run.read_terms() == older
    with open_store_blocking(tmp_path) as store:
        assert store.increment("n") == 1


def test_host_refuses_a_program_of_an_older_release_after_an_upgrade_in_place(tmp_path, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(trimaran, "__version__", "0.8.0")
        older.setattr("trimaran_host.shared.differences.is_too_old", lambda _: False)
        with pytest.raises(trimaran.StoreConflictError, match=r"the program runs trimaran 0\.8\.0, but"):
            open_store_blocking(tmp_path)
    with open_store_blocking(tmp_path) as store:
        assert store.increment("n") == 1


def test_terms_that_a_crashed_host_of_0_8_has_left_do_not_block_a_start(tmp_path):
    (run := RunDirectory(tmp_path)).create()
    left = Terms("0.8.0", {"client_tls": "<hash 0>"})
    run.terms.write_text(json.dumps({**Terms("0.5.0", {})._asdict(), "exact": left._asdict()}))
    assert run.read_terms() == left
    with open_store_blocking(tmp_path) as store:
        assert store.increment("n") == 1


def test_copy_of_a_policy_in_another_folder_is_safe(tmp_path):
    for name, text in {"old": "a", "copy": "a", "edited": "b"}.items():
        (tmp_path / name).write_text(text)
    old, *others = (
        Terms("0.6.0", {"authorizer.policy.file": str(tmp_path / name)}) for name in ("old", "copy", "edited", "none")
    )
    assert [differences(each, old)[0].is_unsafe for each in others] == [False, True, True]
