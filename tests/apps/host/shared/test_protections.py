"""A process that omits a protection neither replaces the host nor starts one; one that adds it takes over."""

import errno
import json
import os
import re
import shlex
import shutil
import signal
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

import trimaran
from tests.apps.host.shared.hosts import guest, has_limit, holding, hosts, releases, until
from tests.compatibility.released.released_build import PREVIOUS_VERSION, previous_release
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import cli
from tests.servers import running
from tests.servers import trimaran as server
from trimaran import errors, open_node_blocking, open_store_blocking
from trimaran.hooks.policy import Decision, Observer
from trimaran_host.shared import decision
from trimaran_host.shared.differences import conflict
from trimaran_host.shared.plan import make_plan
from trimaran_host.shared.terms import Standing
from trimaran_settings import record
from trimaran_settings.limits import Limits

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
CHECK = """
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import AdmissionPlugin
@hookimpl
def trimaran_admission(): return AdmissionPlugin("accepting", "", lambda context: lambda request: None)
"""


def allow(*_):
    return Decision(allowed=True)


def first(_):
    pass


def second(_):
    pass


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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
        ({"max_txn_ops": 4}, {"audit_log": "a", "max_txn_ops": 8}, Standing.ADDING),
        ({"quota_backend_bytes": 10**7, "log_level": "debug"}, {"audit_log": "a"}, Standing.ADDING),
        ({"max_txn_ops": 4}, {"audit_log": "a"}, Standing.PENDING),
        ({"listen_client_urls": "http://127.0.0.1:0"}, {"audit_log": "a"}, Standing.PENDING),
        ({"backup_url": "b", "backup_restore": True}, {"backup_url": "b", "audit_log": "a"}, Standing.PENDING),
        ({}, {"quota_backend_bytes": 0}, Standing.PENDING),
        ({"audit_log": "a"}, {"audit_log": "b"}, Standing.PENDING),
        ({"audit_log": "a"}, LIMITS | {"audit_log": "b"}, Standing.ADDING),
        ({"admission": "limits"}, LIMITS | {"audit_log": "a"}, Standing.ADDING),
        ({"admission": [first]}, {"admission": [second]}, Standing.PENDING),
        ({"admission": [first]}, LIMITS, Standing.PENDING),
        ({"admission": [partial(first, 1)]}, {"admission": [partial(first, 2), second]}, Standing.ADDING),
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


@pytest.mark.long
def test_shell_starts_no_host_without_the_protection_of_a_paused_process(tmp_path, monkeypatch):
    monkeypatch.setattr(decision, "PATIENCE_S", 0)
    with holding(OPENING.replace(")", f", **{LIMITS})"), tmp_path) as app, open_store_blocking("data") as shell:
        app.send_signal(signal.SIGSTOP)
        os.kill(hosts(tmp_path / "data")[0], signal.SIGKILL)
        with pytest.raises(errors.ApiError, match="has had admission=limits"):
            shell.using(timeout_s=DEADLINE_S).get("k")
        with open_store_blocking("data", **LIMITS):
            until(lambda: serves(shell))
            assert is_checked(shell)


def serves(store):
    with suppress(errors.ApiError):
        return store.get("k") is None
    return False


@pytest.mark.long
@pytest.mark.parametrize("more", [{}, {"max_txn_ops": 4}], ids=["same settings", "other settings"])
def test_process_whose_new_protection_cannot_start_gets_the_error(tmp_path, more):
    with open_store_blocking("data", **more) as old:
        with pytest.raises(trimaran.ConfigError, match="audit_log cannot be opened"):
            open_store_blocking("data", audit_log="missing/audit.log", max_txn_ops=8)
        old.put("k", b"")
        (tmp_path / "missing").mkdir()
        open_store_blocking("data", audit_log="missing/audit.log", max_txn_ops=8).close()


@pytest.mark.long
def test_reload_keeps_an_omitted_quota_and_resets_one_that_is_given_as_its_default(tmp_path, caplog):
    def quota():
        return record.read_record(tmp_path / "data").limits.quota

    with open_store_blocking("data", quota_backend_bytes=10**7):
        rolled_back = open_store_blocking("data")
    with rolled_back:
        until(lambda: len(hosts(tmp_path / "data")) == 2)
        assert (quota(), "quota_backend_bytes" in caplog.text) == (10**7, False)
        new = open_store_blocking("data", quota_backend_bytes=0)
    with new:
        until(lambda: quota() == 0)


@pytest.mark.long
def test_process_that_adds_a_protection_and_changes_a_value_gets_both_at_once():
    with open_store_blocking("data", max_txn_ops=100), open_store_blocking("data", max_txn_ops=8, **LIMITS) as new:
        assert (is_checked(new), has_limit(new)) == (True, True)


@pytest.mark.long
@pytest.mark.parametrize("needed", [{"listen_client_urls": "http://127.0.0.1:0"}, {"audit_log": "audit.log"}])
@pytest.mark.parametrize("added", [LIMITS, {"observers": "ledger"}])
def test_process_that_may_not_add_its_protection_is_refused(tmp_path, install, needed, added):
    install("ledger", required=True)
    install("optional", required=False)
    with open_store_blocking("data", **needed):
        with pytest.raises(trimaran.StartupError, match=next(iter(needed))):
            open_store_blocking("data", **added)
        open_store_blocking("data", observers="optional").close()
    assert len(hosts(tmp_path / "data")) == 1


@pytest.mark.long
def test_process_is_refused_beside_a_server_without_its_protection(tmp_path, install):
    install("ledger", required=True)
    install("optional", required=False)
    (tmp_path / "check.py").write_text(CHECK)
    with running(server(tmp_path, f"--admission={tmp_path}/check.py")):
        open_store_blocking("data", admission="./check.py", observers="optional").close()
        for added in ({"audit_log": "audit.log"}, {"admission": [first]}, {"observers": "ledger"}):
            with pytest.raises(trimaran.StoreConflictError, match="restart the server with that"):
                open_store_blocking("data", **added)


@pytest.mark.long
def test_release_that_adds_a_protection_leaves_the_data_readable_for_the_previous_one(tmp_path):
    with holding(OPENING, tmp_path, previous_release(tmp_path)), open_store_blocking("data", **LIMITS) as new:
        assert is_checked(new)
        assert "keeping the cluster version" in (tmp_path / "data/trimaran.run/host.log").read_text()


@pytest.mark.long
def test_variable_lets_a_reload_drop_a_protection(tmp_path, monkeypatch):
    with open_store_blocking("data", audit_log="audit.log", **LIMITS):
        monkeypatch.setenv("TRIMARAN_FORGET", "audit_log, backup_url")
        new = open_store_blocking("data", **LIMITS)
    with new:
        until(lambda: record.read_protections(tmp_path / "data") == ["admission=limits"])


def test_variable_drops_only_what_it_names_and_the_process_omits(monkeypatch):
    recorded(audit_log="audit.log", **LIMITS)
    assert "TRIMARAN_FORGET=admission=limits,audit_log" in refusal_of()
    monkeypatch.setenv("TRIMARAN_FORGET", "audit_log")
    assert "has had admission=limits, and" in refusal_of()
    assert recorded(audit_log="audit.log", **LIMITS).protections == ["admission=limits", "audit_log"]
    for _ in range(2):
        assert recorded(**LIMITS).protections == ["admission=limits"]


@pytest.mark.long
@pytest.mark.parametrize("more", [{}, {"admission": [first]}, {"authorization": [allow]}, None])
def test_refused_command_gets_through_after_the_command_that_it_prints(tmp_path, more):
    data, settings = tmp_path / "data", {"backup_url": "backup", **(more or {})}
    with open_node_blocking(data_dir=data, **settings) as node:
        node.put("flags", b"invalid")
    before = record.read_protections(data)
    if more is None:
        shutil.rmtree(data)
        cli("snapshot", "restore", "backup", "--data-dir", data, "--adopt")
    follow_advice(cli("--endpoints", data, "del", "flags", exit_code=1).output)
    cli("--endpoints", data, "del", "flags")
    assert recorded(**settings).protections == before
    cli("snapshot", "restore", "backup", "--if-needed", "--data-dir", "restored")
    assert "gap" not in cli("backup", "status", "backup").output
    with open_node_blocking(data_dir="restored") as node:
        assert node.get("flags") is None


def test_check_names_the_protections_that_a_snapshot_lacks():
    recorded(audit_log="audit.log", **LIMITS)
    assert "protections: admission=limits, audit_log. A snapshot lacks them" in cli("check", "data").output


@pytest.mark.long
def test_products_file_applies_beside_a_members_file(tmp_path):
    (tmp_path / "member.toml").write_text('data-dir = "{config_dir}/member"\nmax-txn-ops = 8')
    product = 'data-dir = "data"\nadmission = "limits"\n[plugins.admission.limits.prefixes.""]\nmax_value_bytes = 4'
    (tmp_path / "product.toml").write_text(product)
    with open_store_blocking("member.toml", config_file="product.toml") as store:
        assert (is_checked(store), has_limit(store), (tmp_path / "data").exists()) == (True, True, False)


@pytest.mark.parametrize(
    ("line", "named"), [("admission = {!r}", "admission"), ("[plugins.observer.audit]\nfile = {!r}", "observer.audit")]
)
def test_files_that_disagree_are_refused(tmp_path, line, named):
    for name in ("member", "product"):
        (tmp_path / f"{name}.toml").write_text(line.format(name))
    with pytest.raises(trimaran.ConfigError, match=f"different values for .*{named}"):
        open_store_blocking("member.toml", config_file="product.toml")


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
def test_reload_removes_a_protection_after_the_command_that_its_warning_names(caplog):
    with open_store_blocking("data", **LIMITS) as old, open_store_blocking("data") as new:
        follow_advice(until(lambda: caplog.text))
        assert is_checked(new)
        old.close()
        until(lambda: not is_checked(new))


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
def test_script_is_refused_and_leaves_the_record(tmp_path, opening):
    data, policy = tmp_path / "data", tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{prefix = "k", access = "readwrite"}]')
    opening(data_dir=data, authorization="policy", policy_file=policy, audit_log="audit.log", **LIMITS).close()
    before = files(data)
    with pytest.raises(
        trimaran.ConfigError, match="has had authorization=policy, admission=limits, audit_log"
    ) as refused:
        opening(data_dir=data)
    assert files(data) == before
    with guest(data) as client:
        assert is_checked(client)
        with pytest.raises(errors.PermissionDenied):
            client.put("forbidden", b"")
    assert "forbidden" in (tmp_path / "audit.log").read_text()
    follow_advice(str(refused.value))
    with guest(data) as client:
        client.put("forbidden", b"too long")
    opening(data_dir=data).close()


def files(folder):
    return {path: path.read_bytes() for path in folder.iterdir() if path.is_file()}


def refusal_of(**settings):
    with pytest.raises(trimaran.ConfigError) as refused:
        recorded(**settings)
    return str(refused.value)


@pytest.mark.parametrize(
    "settings",
    [
        {"quota_backend_bytes": 10**7},
        {"auto_compaction_retention": 0},
        {"auto_compaction_retention": "1h"},
        {"auto_compaction_retention": 1000, "auto_compaction_mode": "revision"},
        {"auto_compact_when_full": False},
    ],
)
def test_limit_stays_until_it_is_forgotten(settings):
    given = recorded(**settings)
    assert given.limits != Limits()
    assert recorded() == recorded(**dict.fromkeys(settings)) == given
    cli("forget", "data", name := next(iter(settings)))
    assert name not in record.read_record(Path("data")).settings
    assert recorded().limits == Limits()


def test_inherited_quota_is_enforced():
    recorded(quota_backend_bytes=10**6)
    with open_node_blocking(data_dir="data") as node, pytest.raises(errors.NoSpace):
        node.put("k", bytes(1_200_000))


def test_each_limit_changes_alone_and_can_return_to_its_default():
    recorded(quota_backend_bytes=10**7, auto_compaction_retention="1h", auto_compact_when_full=False)
    assert recorded(auto_compact_when_full=True).limits == Limits(10**7, 3600)
    assert recorded(quota_backend_bytes=0).limits == Limits(0, 3600)


@pytest.mark.long
def test_server_inherits_limits_and_records_those_that_it_is_given(tmp_path):
    recorded(quota_backend_bytes=10**7, auto_compaction_retention="1h")
    with running(server(tmp_path, "--quota-backend-bytes=20000000")):
        assert record.read_record(Path("data")).limits == Limits(2 * 10**7, 3600)


@pytest.mark.parametrize("has_names", [True, False], ids=["0.9", "0.8"])
@pytest.mark.parametrize(
    "settings",
    [{"auto_compaction_retention": "1h"}, {"auto_compaction_retention": 0}, {"auto_compact_when_full": False}],
)
def test_older_record_loses_no_history_that_its_limits_kept(tmp_path, settings, has_names):
    settings = settings | {"quota_backend_bytes": 10**7}
    given = recorded(**settings)
    older = given.as_json() | {"limits": list(settings)}
    if not has_names:
        del older["limits"]
    (tmp_path / "data" / record.FILE).write_text(json.dumps(older))
    assert recorded().settings == given.settings


@pytest.mark.parametrize(
    ("quota", "is_required"), [(10**7, False), (2 * 1024**3, False), (2 * 1024**3 + 1, True), (-1, True)]
)
def test_rollback_to_0_9_requires_only_a_quota_above_the_default(quota, is_required):
    """0.9 refuses to start without each keyword in `limits`. With its default quota, it would drop history."""
    recorded(quota_backend_bytes=quota)
    recorded()
    limits = json.loads(Path("data", record.FILE).read_text())["limits"]
    assert ("quota_backend_bytes" in limits) == is_required


def test_server_is_refused_on_a_programs_directory():
    recorded(**LIMITS)
    with pytest.raises(AssertionError, match="has had admission=limits"):
        cli("serve", "--data-dir", "data", "--listen-client-urls", "http://127.0.0.1:0")


@pytest.mark.parametrize("opening", [open_node_blocking, open_store_blocking])
@pytest.mark.parametrize(("folder", "cause"), [("prod", "cluster's folder"), ("prod/client", "client profile")])
def test_no_store_is_created_in_a_folder_of_a_cluster(tmp_path, opening, folder, cause):
    cli("cluster", "init", "prod")
    before = sorted(tmp_path.rglob("*"))
    with pytest.raises(trimaran.ConfigError, match=cause):
        opening(data_dir=folder)
    assert sorted(tmp_path.rglob("*")) == before


def recorded(**settings):
    """The record after a run with these settings."""
    open_node_blocking(data_dir="data", **settings).close()
    return record.read_record(Path("data"))


@pytest.mark.long
@pytest.mark.parametrize("required", [True, False])
def test_command_changes_no_key_without_a_required_observer(tmp_path, required):
    recorded(observers=[Observer(first, required=required)])
    with guest(tmp_path / "data") as client:
        assert client.get("k") is None
        if required:
            with pytest.raises(errors.ApiError, match="only its program can check this write"):
                client.put("k", b"")
        else:
            client.put("k", b"")


def test_swapped_check_replaces_the_recorded_one_but_not_two(caplog):
    assert recorded(admission=[first]).incomplete == ["admission"]
    assert recorded(**LIMITS).protections == ["admission=limits"]
    assert f"protection_replaced reason=this store had admission={__name__}.first" in caplog.text
    recorded(admission=[first, "limits"], plugin_options=LIMITS["plugin_options"])
    assert f"has had admission={__name__}.first, admission=limits" in refusal_of(admission=[second])


def test_only_a_required_observer_replaces_a_required_one():
    recorded(observers=[Observer(first, required=True)])
    assert "has had observers=" in refusal_of(observers=[Observer(second)])
    assert recorded(observers=[Observer(second, required=True)]).protections == [f"observers={__name__}.second"]


def test_record_keeps_the_order_of_the_authorizers(tmp_path):
    (policy := tmp_path / "policy.toml").write_text("[roles.app]\nembedded = true\nadmin = true")
    for chain in ("policy", "policy,rbac", "rbac,policy"):
        assert recorded(authorization=chain, policy_file=policy).settings["authorization"] == chain


def test_record_of_0_6_requires_its_unnamed_checks(tmp_path):
    settings = {"authorization": [lambda *_: None], "admission": [first], "audit_log": "audit.log"}
    older = recorded(**settings).as_json()
    del older["protections"], older["limits"]
    (tmp_path / "data" / record.FILE).write_text(json.dumps(older))
    assert "admission=unnamed" in refusal_of()
    recorded(**settings)


def test_full_disk_erases_no_protection(tmp_path, monkeypatch):
    recorded(**LIMITS)
    with monkeypatch.context() as full:
        full.setattr(record, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        open_node_blocking(data_dir="data", max_txn_ops=8, **LIMITS).close()
    follow_advice(refusal_of())
    with pytest.raises(trimaran.ConfigError, match="is outdated"):
        record.read_record(tmp_path / "data")
    assert recorded().protections == []


def test_damaged_record_is_refused_until_it_is_deleted(tmp_path):
    recorded(**LIMITS)
    (path := tmp_path / "data" / record.FILE).write_text("[")
    assert "Delete it" in refusal_of(**LIMITS)
    path.unlink()
    assert recorded(**LIMITS).protections == ["admission=limits"]


def test_forget_refuses_an_unknown_name(tmp_path):
    recorded(**LIMITS)
    with pytest.raises(AssertionError, match="has no protection limits; it has admission=limits"):
        cli("forget", "data", "admission=limits", "limits")
    assert record.read_protections(tmp_path / "data") == ["admission=limits"]


def test_process_without_the_recorded_key_is_refused():
    cli("encryption", "add-key", "backup.key")
    recorded(backup_url="backup", backup_key_file="backup.key")
    assert "has had backup_key_file" in refusal_of(backup_url="backup")


def test_forgotten_backup_still_belongs_to_its_store():
    recorded(backup_url="backup")
    follow_advice(refusal_of())
    recorded()
    assert recorded(backup_url="backup", backup_restore=True).protections == ["backup_url"]
