"""A process that omits a protection neither replaces the host nor changes the record; one that adds it takes over."""

import errno
import json
import os
import re
import shlex
import shutil
import signal
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

import trimaran
from tests.compatibility.released.released_build import PREVIOUS_VERSION, previous_release
from tests.plugins.client.embedded.programs import DEADLINE_S
from tests.plugins.client.host.shared.hosts import guest, has_limit, holding, hosts, releases, replace_host, until
from tests.plugins.tasks.backup.live import cli
from trimaran import errors, open_node_blocking, open_store_blocking
from trimaran.hooks.policy import Observer
from trimaran_host.shared import attachment, decision
from trimaran_host.shared.differences import conflict
from trimaran_host.shared.plan import make_plan
from trimaran_host.shared.terms import Standing
from trimaran_settings import record

LIMITS = {"admission": "limits", "plugin_options": {"admission.limits": {"prefixes": {"": {"max_value_bytes": 4}}}}}
OPENING = "store = trimaran.open_store_blocking('data', open_timeout_s=120)"
OBSERVER = """
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import Observer, ObserverPlugin
def record(events):
    with open({name!r} + ".log", "a") as file: print({version}, file=file)
@hookimpl
def trimaran_observer():
    return ObserverPlugin({name!r}, "", lambda context: Observer(record, required={required}, before_response={required}))
"""


def first(_):
    pass


def second(_):
    pass


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(decision, "ADDING_S", DEADLINE_S)


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Installs the package of an observer, which appends its version to NAME.log."""

    def install(name, *, required, version=1, code=""):
        (info := site / f"{name}.dist-info").mkdir(exist_ok=True)
        module = f"{name}_{version}_{required}"  # this process keeps the modules of earlier tests
        (site / f"{module}.py").write_text(OBSERVER.format(name=name, version=version, required=required))
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        (info / "entry_points.txt").write_text(f"[trimaran.observer]\n{name} = {module}\n")
        (info / "RECORD").write_text(f"{name}.py,sha256={code},1\n../../bin/x.py,sha256={os.urandom(4).hex()},1\n")

    (site := tmp_path / "site").mkdir()
    monkeypatch.syspath_prepend(site)
    return install


def is_checked(store):
    try:
        store.put("k", b"too long")
    except errors.RequestTooLarge:
        return True
    return False


def follow_advice(text):
    cli(*shlex.split(re.findall("run `trimaran (forget .*?)`", text)[-1]))


@pytest.mark.parametrize(
    ("running", "own", "standing"),
    [
        ({}, LIMITS, Standing.ADDING),
        ({}, {"audit_log": "a", "max_txn_ops": 8}, Standing.ADDING),
        ({"admission": [first]}, {"admission": [second, first]}, Standing.ADDING),
        ({"admission": [partial(first)]}, {"admission": [partial(second), partial(first)]}, Standing.ADDING),
        (LIMITS, LIMITS | {"backup_url": "b"}, Standing.ADDING),
        ({"max_txn_ops": 4}, {"audit_log": "a", "max_txn_ops": 8}, Standing.PENDING),
        ({"audit_log": "a"}, {"audit_log": "b"}, Standing.PENDING),
        ({"audit_log": "a"}, LIMITS | {"audit_log": "b"}, Standing.PENDING),
        ({"admission": "limits"}, LIMITS | {"audit_log": "a"}, Standing.PENDING),
        ({"admission": [first]}, {"admission": [second]}, Standing.PENDING),
        ({"admission": [first]}, LIMITS, Standing.PENDING),
        ({"admission": [partial(first, 1)]}, {"admission": [partial(first, 2), second]}, Standing.PENDING),
        ({"admission": [first, second]}, {"admission": [first]}, Standing.OMITTING),
        ({"admission": [first, second]}, LIMITS, Standing.OMITTING),
        ({"admission": [first, first]}, {"admission": [first]}, Standing.OMITTING),
        ({"audit_log": "a"}, LIMITS, Standing.OMITTING),
        ({"audit_log": "a"}, {"observers": [Observer(first, required=True)]}, Standing.OMITTING),
        ({"backup_url": "b", "backup_key_file": "k"}, {"backup_url": "b"}, Standing.OMITTING),
        ({"backup_url": "b"}, {"audit_log": "a"}, Standing.OMITTING),
    ],
)
def test_standing(running, own, standing):
    running, own = (make_plan("data", each).terms for each in (running, own))
    assert own.standing(running, ()) is standing


@pytest.mark.parametrize(
    ("running", "own", "standing"),
    [
        ({"observers": [first, second]}, {"observers": [second]}, Standing.OMITTING),
        ({"observers": [second]}, {"observers": [second], "max_txn_ops": 8}, Standing.PENDING),
        ({"observers": [first, second]}, {"observers": [second, first]}, Standing.PENDING),
        ({"observers": [second]}, {"observers": [second, first]}, Standing.ADDING),
    ],
)
def test_optional_observer_of_the_host_is_no_protection_of_a_new_process(running, own, standing):
    running, own = (make_plan("data", each).terms for each in (running, own))
    assert own.standing(running, {(running.digest, f"observers={__name__}.second")}) is standing


def test_keyed_process_judges_a_keyless_host_only_once_that_serves():
    keyless, keyed = (make_plan("data", {"backup_url": "b"} | more) for more in ({}, {"backup_key_file": "k"}))
    starting = decision.Facts(frozenset([keyless.terms.digest]), has_host=True, terms=keyless.terms)
    uploading = starting._replace(is_served=True)
    silent = uploading._replace(waived=frozenset([(keyless.terms.digest, "backup_url")]))
    found = [conflict(keyed, keyless.terms, each, is_opening=True) for each in (starting, uploading, silent)]
    assert ([bool(each) for each in found], silent.standing(keyed.terms)) == ([False, True, False], Standing.ADDING)


def test_backup_without_its_recorded_key_is_no_addition():
    running, own = (make_plan("data", each).terms for each in ({}, {"backup_url": "b"}))
    lacking = {(running.digest, name) for name in ("backup_url", "backup_key_file")}
    assert own.standing(running, lacking) is Standing.PENDING


@pytest.mark.long
def test_recorded_protection_returns_whatever_else_the_shell_has_passed():
    recorded(**LIMITS)
    with open_store_blocking("data", max_txn_ops=4), open_store_blocking("data", max_txn_ops=8, **LIMITS) as app:
        assert is_checked(app)


@pytest.mark.long
def test_paused_process_that_has_added_a_protection_does_not_keep_the_store_down(tmp_path, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0)
    with open_store_blocking("data") as app, holding(OPENING.replace(")", f", **{LIMITS})"), tmp_path) as script:
        until(lambda: len(hosts(tmp_path / "data")) == 2)
        script.send_signal(signal.SIGSTOP)
        replace_host(tmp_path / "data")
        assert not is_checked(app)


@pytest.mark.long
@pytest.mark.parametrize("required", [True, False])
def test_commands_without_an_observers_package_can_read(tmp_path, install, required):
    install("ledger", required=required)
    recorded(observers="ledger")
    shutil.rmtree(tmp_path / "site")
    with guest(tmp_path / "data") as client:
        assert client.get("k") is None
        with pytest.raises(errors.ApiError, match="only its program") if required else nullcontext():
            client.put("k", b"")


def test_rebuilt_package_is_a_change_only_if_its_code_differs(install):
    def terms(code):
        install("ledger", required=True, code=code)
        return make_plan("data", {"observers": "ledger"}).terms

    assert terms("a") == terms("a") != terms("b")


@pytest.mark.long
def test_open_shell_neither_delays_nor_ends_the_applications_protections(tmp_path, caplog, declined):
    protected = LIMITS | {"audit_log": "audit.log"}
    with open_store_blocking("data") as shell, shell.lock("jobs") as lock:
        with open_store_blocking("data", **protected) as app:
            assert is_checked(app)
        assert is_checked(shell)
        declined()
        with open_store_blocking("data", **protected) as app:
            app.put("payments/1", b"")
            until(lambda: "payments/1" in (tmp_path / "audit.log").read_text())
        assert len(hosts(tmp_path / "data")) == 2
        assert shell.txn(compare=[lock.held])
    assert "because this process omits admission=limits, audit_log" in caplog.text


@pytest.mark.long
def test_application_does_not_use_a_host_that_was_started_while_it_was_paused(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(decision, "PATIENCE_S", 0)
    program = f"""
        from trimaran_host.shared import decision
        decision.ADDING_S = 120
        store = trimaran.open_store_blocking("data", timeout_s=120, client_options={{"dial_timeout_s": 120}}, **{LIMITS})
        print("ready", flush=True); input()
        store.get("k")
        try: store.put("k", b"too long")
        except trimaran.errors.RequestTooLarge: print(True, flush=True)
        else: print(False, flush=True)
    """
    with holding(program, tmp_path) as app, open_store_blocking("data") as shell:
        app.send_signal(signal.SIGSTOP)
        replace_host(tmp_path / "data")
        assert not is_checked(shell)
        until(lambda: "protection_omitted reason=this store had admission=limits" in caplog.text)
        app.send_signal(signal.SIGCONT)
        app.stdin.write(b"\n")
        app.stdin.flush()
        assert app.stdout.readline() == b"True\n"


@pytest.mark.long
def test_no_dial_reaches_the_unprotected_host_while_its_successor_starts(monkeypatch):
    async def launch(plan, run, lock, **_):
        with lock:
            steps.append(app.turn(decision.Role.PROGRAM))

    monkeypatch.setattr(decision, "ADDING_S", 1e9)
    with open_store_blocking("data"), closing(attachment.Attachment(make_plan("data", LIMITS))) as app:
        monkeypatch.setattr(attachment, "launch", launch)
        steps = []
        trio.run(app.join, DEADLINE_S)
    assert steps == [decision.Step.WAIT]


@pytest.mark.long
def test_reload_removes_a_protection_after_the_command_that_its_warning_names(caplog):
    with open_store_blocking("data", **LIMITS) as old, open_store_blocking("data") as new:
        follow_advice(until(lambda: caplog.text))
        assert is_checked(new)
        old.close()
        until(lambda: not is_checked(new))
    assert "protection_omitted" not in caplog.text


@pytest.mark.long
def test_opening_succeeds_if_the_takeover_outlasts_its_timeout(tmp_path):
    with open_store_blocking("data"):
        os.kill(host := hosts(tmp_path / "data")[0], signal.SIGSTOP)
        with open_store_blocking("data", open_timeout_s=1, timeout_s=DEADLINE_S, **LIMITS) as app:
            os.kill(host, signal.SIGCONT)
            until(lambda: len(hosts(tmp_path / "data")) == 2)
            assert is_checked(app)


@pytest.mark.long
@pytest.mark.parametrize("required", [True, False])
def test_only_a_required_observer_is_added_at_once(tmp_path, install, required):
    install("ledger", required=required)
    with open_store_blocking("data"), open_store_blocking("data", observers="ledger") as new:
        new.put("k", b"")
        assert (len(hosts(tmp_path / "data")), (tmp_path / "ledger.log").exists()) == (1 + required, required)


@pytest.mark.long
@pytest.mark.parametrize("required", [True, False])
@pytest.mark.parametrize("instead", [(), "other"])
def test_only_a_required_observer_outlasts_its_process(tmp_path, install, declined, caplog, required, instead):
    install("ledger", required=required)
    install("other", required=False)
    with open_store_blocking("data", observers="ledger"):
        new = open_store_blocking("data", observers=instead, max_txn_ops=8)
    with new:
        if required:
            until(lambda: "this process omits observers=ledger" in caplog.text)
            declined()
        until(lambda: has_limit(new) != required)
    assert len(hosts(tmp_path / "data")) == 2 - required


@pytest.mark.long
def test_upgraded_package_takes_effect_when_the_old_process_has_left(tmp_path, install, caplog):
    install("ledger", required=True)
    with open_store_blocking("data", observers="ledger") as old:
        install("ledger", required=True, version=2)
        with open_store_blocking("data", observers="ledger") as new:
            until(lambda: re.search("observer.ledger is 1 .* there and 2 .* pending", caplog.text))
            old.close()
            until(lambda: len(hosts(tmp_path / "data")) == 2)
            new.put("k", b"")
    assert (tmp_path / "ledger.log").read_text().endswith("2\n")


@pytest.mark.long
@pytest.mark.parametrize("settings", [{}, LIMITS])
def test_reload_from_the_previous_release_and_back(tmp_path, settings):
    data, older = tmp_path / "data", previous_release(tmp_path)
    program = OPENING.replace(")", f", **{settings})")
    with holding(program, tmp_path, older) as old, open_store_blocking(data, **settings) as new:
        old.kill()
        until(lambda: len(hosts(data)) == 2)
        new.increment("n")
        with holding(program, tmp_path, older), trimaran.connect_blocking(str(data)) as reader:
            new.close()
            until(lambda: len(hosts(data)) == 3)
            assert (reader.get("n").value, is_checked(reader)) == (b"1", bool(settings))
    assert releases(data) == [PREVIOUS_VERSION, trimaran.__version__, PREVIOUS_VERSION]


@pytest.mark.long
@pytest.mark.parametrize("opening", [open_node_blocking, open_store_blocking])
def test_script_runs_with_what_it_passes_and_leaves_the_record(tmp_path, caplog, opening):
    data, policy = tmp_path / "data", tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{prefix = "k", access = "readwrite"}]')
    opening(data_dir=data, authorization="policy", policy_file=policy, audit_log="audit.log", **LIMITS).close()
    with opening(data_dir=data) as script:
        script.put("other", b"too long")
    assert "this store had authorization=policy, admission=limits, audit_log" in caplog.text
    with guest(data) as client:
        assert is_checked(client)
        with pytest.raises(errors.PermissionDenied):
            client.put("forbidden", b"")
    assert "forbidden" in (tmp_path / "audit.log").read_text()
    follow_advice(caplog.text)
    caplog.clear()
    with guest(data) as client:
        client.put("forbidden", b"too long")
    opening(data_dir=data).close()
    assert "omitted" not in caplog.text


def recorded(**settings):
    """The record after a run with these settings."""
    open_node_blocking(data_dir="data", **settings).close()
    return record.read_record(Path("data"))


@pytest.mark.long
@pytest.mark.parametrize("required", [True, False])
def test_command_changes_no_key_without_a_required_observer(tmp_path, required):
    recorded(observers=[Observer(first, required=required)])
    recorded()
    with guest(tmp_path / "data") as client:
        assert client.get("k") is None
        if required:
            with pytest.raises(errors.ApiError, match="only its program can check this write"):
                client.put("k", b"")
        else:
            client.put("k", b"")


def test_record_replaces_a_swapped_check_and_keeps_an_omitted_one(caplog):
    assert recorded(admission=[first]).incomplete == ["admission"]
    assert (recorded(**LIMITS).protections, recorded().incomplete) == (["admission=limits"], [])
    assert f"protection_replaced reason=this store had admission={__name__}.first" in caplog.text
    recorded(admission=[first, "limits"], plugin_options=LIMITS["plugin_options"])
    assert recorded(admission=[second]).protections == [
        f"admission={__name__}.second",
        f"admission={__name__}.first",
        "admission=limits",
    ]


def test_record_keeps_the_order_of_the_authorizers(tmp_path):
    (policy := tmp_path / "policy.toml").write_text("[roles.app]\nembedded = true\nadmin = true")
    for chain in ("policy", "policy,rbac", "rbac,policy"):
        recorded(authorization=chain, policy_file=policy)
        assert recorded().settings["authorization"] == chain


def test_record_of_the_previous_release_keeps_its_unnamed_checks(tmp_path, caplog):
    older = recorded(authorization=[lambda *_: None], admission=[first], audit_log="audit.log")._asdict()
    del older["protections"]
    (tmp_path / "data" / record.FILE).write_text(json.dumps(older))
    kept = recorded()
    assert (kept.incomplete, kept.settings["observers"]) == (["admission", "authorization"], "audit")
    caplog.clear()
    recorded(authorization=[lambda *_: None], admission=[first], audit_log="audit.log")
    assert "omitted" not in caplog.text


def test_full_disk_erases_no_protection(tmp_path, monkeypatch):
    recorded(**LIMITS)
    with monkeypatch.context() as full:
        full.setattr(record, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        open_node_blocking(data_dir="data", max_txn_ops=8).close()
    with pytest.raises(trimaran.ConfigError, match="could not record"):
        record.read_record(tmp_path / "data")
    assert recorded().settings["plugin_options"] == LIMITS["plugin_options"]


def test_damaged_record_is_replaced_with_a_warning(tmp_path, caplog):
    recorded(**LIMITS)
    (tmp_path / "data" / record.FILE).write_text("[")
    assert (recorded().protections, "protections_unknown" in caplog.text) == ([], True)


def test_forget_refuses_an_unknown_name(tmp_path):
    recorded(**LIMITS)
    with pytest.raises(AssertionError, match="has no protection limits; it has admission=limits"):
        cli("forget", "data", "admission=limits", "limits")
    assert record.read_protections(tmp_path / "data") == ["admission=limits"]


@pytest.mark.long
def test_process_without_the_recorded_key_uploads_nothing(tmp_path, caplog):
    def files():
        return {path: path.read_bytes() for path in tmp_path.glob("backup/*/*")}

    cli("encryption", "add-key", "backup.key")
    keyed = {"backup_url": "backup", "backup_key_file": "backup.key"}
    recorded(**keyed)
    before = files()
    with open_node_blocking(data_dir="data", backup_url="backup") as node:
        node.put("k", b"secret")
    with open_store_blocking("data", backup_url="backup") as script:
        script.put("other", b"secret")
        assert (files(), caplog.text.count("nothing is uploaded without its backup_key_file")) == (before, 2)
        open_store_blocking("data", **keyed).close()
        script.put("later", b"secret")
    assert files() != before
    assert not any(b"secret" in each for each in files().values())


def test_forgotten_backup_still_belongs_to_its_store(caplog):
    recorded(backup_url="backup")
    recorded()
    follow_advice(caplog.text)
    caplog.clear()
    recorded()
    recorded(backup_url="backup", backup_restore=True)
    assert "omitted" not in caplog.text
