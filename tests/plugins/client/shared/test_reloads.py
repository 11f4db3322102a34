"""Processes with new settings or another release join the running host, and replace it when the old ones have left."""

import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Event

import pytest

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.plugins.client.embedded.programs import DEADLINE_S
from tests.plugins.client.shared.hosts import holding, hosts, releases, replace_host, until
from tests.servers import free_port
from trimaran import errors, open_store_blocking
from trimaran_client.shared.terms import Terms

OPENING = "store = trimaran.open_store_blocking('data', open_timeout_s=120)"


def has_limit(store):
    try:
        store.txn(success=[trimaran.Get(f"{number}") for number in range(9)])
    except errors.TooManyOps:
        return True
    return False


@contextmanager
def counting(store):
    """Fails if a write fails, is lost or is repeated."""

    def count():
        while not done.is_set():
            results.append(store.increment("n"))

    done, results = Event(), [store.increment("n")]
    with ThreadPoolExecutor() as pool:
        future = pool.submit(count)
        try:
            yield
        finally:
            done.set()
    future.result()
    assert results == list(range(results[0], int(store.get("n").value) + 1))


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
    data, patience = tmp_path / "data", "trimaran_client.shared.attachment._PATIENCE_S"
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
    "name", ["tasks", "listen_client_urls", "listen_metrics_urls", "listen_peer_urls", "audit_log", "log_outputs"]
)
def test_old_host_stays_if_the_new_settings_cannot_work(tmp_path, caplog, name):
    with socket.create_server(("127.0.0.1", 0)) as taken, open_store_blocking(tmp_path) as old:
        wrong = {"tasks": "missing", "audit_log": str(tmp_path), "log_outputs": str(tmp_path / "missing/log")}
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
            (tmp_path / "data/trimaran.settings").write_text("damaged")
        old.close()
        until(lambda: has_limit(new))


@pytest.mark.long
def test_working_settings_replace_those_whose_hosts_keep_failing(tmp_path, caplog):
    with socket.create_server(("127.0.0.1", 0)) as taken, open_store_blocking(tmp_path) as old:
        url = f"http://127.0.0.1:{taken.getsockname()[1]}"
        with open_store_blocking(tmp_path, listen_peer_urls=url, initial_cluster=f"default={url}"):
            old.close()
            until(lambda: "the store has no host" in caplog.text)
            with open_store_blocking(tmp_path, open_timeout_s=DEADLINE_S) as reverted:
                assert reverted.increment("n") == 1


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
    data, older = tmp_path / "data", ["env", f"PYTHONPATH={package_path(released_build(tmp_path / 'old', '2e27791'))}"]
    with holding(OPENING, tmp_path, older) as old, open_store_blocking(data) as new:
        new.put("ttl/before", b"", ttl_s=3600)
        with counting(new):
            old.kill()
            until(lambda: len(hosts(data)) == 2)
        new.put("ttl/after", b"", ttl_s=3600)
        until(lambda: new.maintenance.status().storage_version == "3.7.6")
        with holding(OPENING, tmp_path, older), trimaran.connect_blocking(str(data)) as reader:
            new.close()
            until(lambda: len(hosts(data)) == 3)
            assert [reader.lease_time_to_live(kv.lease).granted_ttl_s for kv in reader.get_prefix("ttl/")] == [3600] * 2
    assert releases(data) == ["0.5.0", trimaran.__version__, "0.5.0"]


@pytest.mark.long
def test_process_of_the_last_release_can_start_a_host_after_an_upgrade_in_place(tmp_path):
    data, installed = tmp_path / "data", released_build(tmp_path / "installed", "2e27791")
    path = os.pathsep.join([package_path(installed), *filter(None, [os.environ.get("TRIMARAN_SITE")])])
    with holding(OPENING + "; store.put('k', b'v')", tmp_path, ["env", f"PYTHONPATH={path}"]):
        installed.rename(tmp_path / "removed")
        replace_host(data)
        with open_store_blocking(data) as new:
            assert (new.get("k").value, new.maintenance.status().storage_version) == (b"v", "3.7.5")
    assert releases(data) == ["0.5.0", trimaran.__version__]


@pytest.mark.parametrize(
    ("names", "is_unsafe"),
    [
        ("storage wal_dir order.postgresql.dsn wrappers wrapper.encrypted.key_file tasks.backup.key_file", True),
        (
            "authorization authorizer.policy.file client_cert_auth trusted_ca_file client_tls auth.oidc.issuer name",
            True,
        ),
        ("tasks admission observers quota_backend_bytes listen_client_urls auth_token_ttl storage.lmdb.x", False),
    ],
)
def test_only_storage_encryption_and_access_control_are_unsafe(names, is_unsafe):
    common = {"tasks.backup.url": "/backup"}
    for name in names.split():
        terms = [Terms("0.6.0", common), Terms("0.6.0", common | {name: "1"})]
        assert [one.differences(other, ())[0].is_unsafe for one, other in (terms, terms[::-1])] == [is_unsafe] * 2


def test_copy_of_a_policy_in_another_folder_is_safe(tmp_path):
    for name, text in {"old": "a", "copy": "a", "edited": "b"}.items():
        (tmp_path / name).write_text(text)
    old, *others = (
        Terms("0.6.0", {"authorizer.policy.file": str(tmp_path / name)}) for name in ("old", "copy", "edited", "none")
    )
    assert [each.differences(old, ())[0].is_unsafe for each in others] == [False, True, True]
