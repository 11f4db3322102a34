"""The sources of a member's settings: flags, variables, a TOML file, etcd's YAML; and the errors for invalid ones."""

from __future__ import annotations

import importlib
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from trimaran.runtime.base.config import NodeConfig
from trimaran_cli import main
from trimaran_cli.settings import SettingOption
from trimaran_settings.config_file import read_config_file
from trimaran_settings.etcd_settings import ALIASES, SECURITY_BLOCKS, SECURITY_KEYS, UNSUPPORTED
from trimaran_settings.keywords import resolve

serve_module = importlib.import_module("trimaran_cli.serve")
SETTINGS = {param.setting for param in serve_module.serve.params if isinstance(param, SettingOption)}

#: etcd's example file, shortened, and with TLS for peers.
EXAMPLE = """\
# This is the configuration file for the etcd server.

name: 'default'
data-dir:
wal-dir:
snapshot-count: 10000
heartbeat-interval: 100
election-timeout: 1000
quota-backend-bytes: 0
listen-peer-urls: http://localhost:2380,https://localhost:2381
listen-client-urls: http://localhost:2379
max-wals: 5
initial-advertise-peer-urls: http://localhost:2380
advertise-client-urls: http://localhost:2379
discovery-fallback: 'proxy'
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: false
enable-pprof: true
socket-reuse-port: false
client-transport-security:
  cert-file:
  client-cert-auth: false
  auto-tls: false
peer-transport-security:
  cert-file: peer.pem
  key-file: peer.key
  client-cert-auth: true
  trusted-ca-file: ca.pem
  auto-tls: false
  allowed-cn: members
log-level: debug
log-outputs: [stderr]
auto-compaction-retention: "1"
corrupt-check-time: 60000000000
"""


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch) -> list[NodeConfig]:
    """The configurations of the nodes that would have been started."""
    configs: list[NodeConfig] = []

    def run(_function: Any, config: NodeConfig, *_others: Any) -> None:
        configs.append(config)

    monkeypatch.setattr(serve_module.trio, "run", run)
    return configs


def serve(*arguments: str, **environment: str) -> Result:
    return CliRunner().invoke(main, ["serve", *arguments], env=dict(environment))


def shown(*arguments: str, **environment: str) -> dict[str, tuple[str, str]]:
    """{setting: (value, source)} from `trimaran config show`."""
    result = CliRunner().invoke(main, ["config", "show", "-w", "json", *arguments], env=dict(environment))
    assert result.exit_code == 0, result.output
    return {each["setting"]: (each["value"], each["from"]) for each in json.loads(result.stdout)}


def said(result: Result) -> str:
    assert result.exit_code == 2, result.output
    return " ".join(result.output.replace("│", " ").split())


def line_of(key: str) -> int:
    """The line number of a key in the example."""
    return 1 + next(at for at, line in enumerate(EXAMPLE.splitlines()) if line.lstrip().startswith(key))


def file(folder: Path, text: str, name: str = "trimaran.toml") -> Path:
    path = folder / name
    path.write_text(text)
    return path


def test_variable_lists_plugin_options_one_per_line(served: list[NodeConfig]) -> None:
    options = "dsn=host=db password='with spaces'\nschema=other\n"
    assert serve(TRIMARAN_ORDER="postgresql", TRIMARAN_ORDER_OPTION=options).exit_code == 0
    assert served[0].order_options == {"dsn": "host=db password='with spaces'", "schema": "other"}


@pytest.mark.parametrize("name", ["trimaran.toml", "etcd.yaml"])
def test_file_lists_plugin_options_as_an_array(
    name: str, tmp_path: Path, served: list[NodeConfig], monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = {
        "order": '"postgresql"',
        "order-option": '["dsn=host=a,b", "schema=other"]',
        "log-outputs": '["stderr"]',
    }
    sign = ":" if name.endswith("yaml") else " ="
    path = file(tmp_path, "".join(f"{key}{sign} {value}\n" for key, value in settings.items()), name)
    with monkeypatch.context() as patch:
        patch.chdir(tmp_path)
        assert serve("--config-file", str(path)).exit_code == 0
    assert served[0].order_options == {"dsn": "host=a,b", "schema": "other"}
    assert [each.name for each in tmp_path.iterdir()] == [name]  # no log file named after a list


def test_options_without_their_plugin_are_rejected() -> None:
    result = serve("--order-option", "dsn=host=a")
    assert "did you forget --order postgresql?" in said(result)


def test_settings_follow_precedence_and_report_their_source(tmp_path: Path) -> None:
    path = file(tmp_path, 'name = "file"\nmax-txn-ops = 1\nsnapshot-count = 2\nmax-learners = 3\n')
    variables = {
        "ETCD_NAME": "etcd",
        "ETCD_MAX_TXN_OPS": "10",
        "ETCD_SNAPSHOT_COUNT": "20",
        "TRIMARAN_NAME": "own",
        "TRIMARAN_MAX_TXN_OPS": "100",
    }
    found = shown("--config-file", str(path), "--name", "flag", **variables)
    assert found["name"] == ("flag", "--name")
    assert found["max-txn-ops"] == ("100", "TRIMARAN_MAX_TXN_OPS")
    assert found["snapshot-count"] == ("20", "ETCD_SNAPSHOT_COUNT")
    assert found["max-learners"] == ("3", f"{path}:4")
    assert found["heartbeat-interval"] == ("100", "default")
    assert set(found) == SETTINGS


def test_shown_settings_match_the_served_settings(served: list[NodeConfig], tmp_path: Path) -> None:
    path = file(tmp_path, 'name = "file"\nlisten-client-urls = ["http://127.0.0.1:1"]\npre-vote = false\n')
    assert serve(TRIMARAN_CONFIG_FILE=str(path), ETCD_ELECTION_TIMEOUT="2000").exit_code == 0
    assert (served[0].name, served[0].election_timeout_s, served[0].pre_vote) == ("file", 2.0, False)
    assert list(served[0].listen_client_urls) == ["http://127.0.0.1:1"]


def test_plugins_options_are_shown_with_their_file(tmp_path: Path) -> None:
    path = file(tmp_path, '[plugins.auth.argon2]\nopslimit = "moderate"\n')
    assert shown("--config-file", str(path))["[auth.argon2] opslimit"] == ("moderate", str(path))


def test_etcd_config_file_is_read_unchanged(served: list[NodeConfig], tmp_path: Path) -> None:
    path = file(tmp_path, EXAMPLE, "etcd.conf.yml")
    result = serve("--config-file", str(path))
    assert result.exit_code == 0, result.output
    (config,) = served
    assert config.peer_tls.cert_file == "peer.pem"
    assert config.peer_tls.client_cert_auth
    assert config.peer_tls.allowed_cn == "members"
    assert not config.strict_reconfig_check
    assert (config.auto_compaction_retention, config.corrupt_check_time_s) == (3600, 60)
    for unsupported in ("max-wals", "discovery-fallback", "enable-pprof"):
        assert f"{path}:{line_of(unsupported)}: trimaran does not support {unsupported}" in result.stderr
    assert "socket-reuse-port" not in result.stderr  # false in the file, as always in trimaran


@pytest.mark.parametrize("name", ["etcd.conf.yml", "etcd.yaml", "etcd.conf"])
def test_etcd_config_file_is_detected_by_suffix_or_invalid_toml(tmp_path: Path, name: str) -> None:
    path = file(tmp_path, EXAMPLE, name)
    settings = shown("--config-file", str(path), "--listen-peer-urls", "")  # the certificates do not exist
    assert settings["peer-cert-allowed-cn"] == ("members", f"{path}:{line_of('allowed-cn')}")


def test_etcd_config_file_disables_etcd_variables_but_not_trimaran_variables(tmp_path: Path) -> None:
    """With a file, etcd ignores its variables and flags; docs/configuration.md says why trimaran uses its own."""
    path = file(tmp_path, "name: file\nmax-txn-ops: 5\n", "etcd.yml")
    variables = {"ETCD_NAME": "variable", "ETCD_DATA_DIR": "elsewhere", "TRIMARAN_MAX_TXN_OPS": "7"}
    found = shown("--config-file", str(path), "--snapshot-count", "9", **variables)
    assert found["name"] == ("file", f"{path}:1")
    assert found["data-dir"] == ("file.trimaran", "default")
    assert found["max-txn-ops"] == ("7", "TRIMARAN_MAX_TXN_OPS")
    assert found["snapshot-count"] == ("9", "--snapshot-count")
    result = CliRunner().invoke(main, ["config", "show", "--config-file", str(path)], env=variables)
    assert "ETCD_NAME: has no effect with an etcd configuration file" in result.stderr


@pytest.mark.parametrize("etcds", sorted(ALIASES))
def test_experimental_flag_names_are_accepted(etcds: str, tmp_path: Path) -> None:
    values = {
        "initial-corrupt-check": "false",
        "max-learners": "2",
        "snapshot-catchup-entries": "10",
        "enable-distributed-tracing": "true",
        "distributed-tracing-sampling-rate": "100",
    }
    value = values.get(ALIASES[etcds], "7m")
    path = file(tmp_path, f"{etcds}: {value}\n", "etcd.yml")
    assert shown("--config-file", str(path))[ALIASES[etcds]][1] == f"{path}:1"
    variable = "ETCD_" + etcds.upper().replace("-", "_")
    assert shown(**{variable: value})[ALIASES[etcds]][1] == variable


@pytest.mark.parametrize(
    ("text", "name", "line", "told"),
    [
        ('\nnmae = "x"\n', "t.toml", 2, 'unknown setting "nmae". Did you mean name?'),
        ("name: x\ndata_dirs: y\n", "e.yml", 2, 'unknown setting "data_dirs". Did you mean data-dir?'),
        ('a = 1\n', "t.toml", 1, 'unknown setting "a"'),
        ('name = "x"\ninitial-cluster-state = "nwe"\n', "t.toml", 2, "Did you mean 'new'?"),
        ('max-txn-ops = "many"\n', "t.toml", 1, "'many' is not a valid integer"),
        ('watch-progress-notify-interval = "often"\n', "t.toml", 1, "'often' is not a valid duration"),
        ("heartbeat-interval: quick\n", "e.yml", 1, "'quick' is not a valid integer"),
        ("initial-cluster-state: existent\n", "e.yml", 1, "Did you mean 'existing'?"),
        ("pre-vote: perhaps\n", "e.yml", 1, "'perhaps' is not a valid boolean"),
        ("listen-client-urls: localhost:2379\n", "e.yml", 1, "'localhost:2379' is not a valid URL"),
        ('\n\nelection-timeout = 100\n', "t.toml", 3, "less than five heartbeats"),
        ("max-request-bytes: -1\n", "e.yml", 1, "it must be positive"),
        ("max-txn-ops: true\n", "e.yml", 1, "is not a valid integer"),
    ],
)  # fmt: skip
def test_invalid_setting_in_a_file_is_reported_with_its_line(
    served: list[NodeConfig], tmp_path: Path, text: str, name: str, line: int, told: str
) -> None:
    path = file(tmp_path, text, name)
    for command in ("serve", "config show"):
        result = CliRunner().invoke(main, [*command.split(), "--config-file", str(path)])
        assert f"{path}:{line}" in said(result)
        assert told in said(result)
    assert not served


@pytest.mark.parametrize(
    ("arguments", "environment", "place", "told"),
    [
        ([], {"TRIMARAN_MAX_TXN_OPS": "many"}, "TRIMARAN_MAX_TXN_OPS", "'many' is not a valid integer"),
        ([], {"ETCD_INITIAL_CLUSTER_STATE": "exsting"}, "ETCD_INITIAL_CLUSTER_STATE", "Did you mean 'existing'?"),
        ([], {"ETCD_ELECTION_TIMEOUT": "100"}, "--election-timeout is set in ETCD_ELECTION_TIMEOUT", "five heartbeats"),
        (["--max-txn-ops", "many"], {}, "--max-txn-ops", "'many' is not a valid integer"),
        (["--initial-cluster-state", "nwe"], {}, "--initial-cluster-state", "Did you mean 'new'?"),
        (["--nmae", "x"], {}, "--nmae", "--name"),
        (["--election-timeout", "100"], {}, "--election-timeout is 100 ms", "five heartbeats"),
    ],
)
def test_invalid_flag_or_variable_is_reported_with_its_source(
    served: list[NodeConfig], arguments: list[str], environment: dict[str, str], place: str, told: str
) -> None:
    result = serve(*arguments, **environment)
    assert place in said(result)
    assert told in said(result)
    assert not served


def test_flags_accept_etcd_syntax(served: list[NodeConfig]) -> None:
    flags = (
        "--pre-vote=false",
        "--strict-reconfig-check=true",
        "--force-new-cluster=false",
        "--peer-client-cert-auth=1",
        "--listen-peer-urls=https://localhost:2380",
    )
    assert serve(*flags, TRIMARAN_FORCE_NEW_CLUSTER="true").exit_code == 0
    (config,) = served
    assert (config.pre_vote, config.strict_reconfig_check, config.force_new_cluster) == (False, True, False)
    assert config.peer_tls.client_cert_auth
    assert "--pre-vote" in said(serve("--pre-vote=perhaps"))


#: The flags of kubeadm 1.37 for the etcd of a control plane node; cmd/kubeadm/app/phases/etcd/local.go.
KUBEADM = """
--advertise-client-urls=https://10.0.0.1:2379
--cert-file=/etc/kubernetes/pki/etcd/server.crt
--client-cert-auth=true
--data-dir=/var/lib/etcd
--feature-gates=InitialCorruptCheck=true
--initial-advertise-peer-urls=https://10.0.0.1:2380
--initial-cluster=node-1=https://10.0.0.1:2380
--key-file=/etc/kubernetes/pki/etcd/server.key
--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
--listen-metrics-urls=http://127.0.0.1:2381
--listen-peer-urls=https://10.0.0.1:2380
--name=node-1
--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
--peer-client-cert-auth=true
--peer-key-file=/etc/kubernetes/pki/etcd/peer.key
--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--snapshot-count=10000
--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--watch-progress-notify-interval=5s
"""


def test_kubeadm_etcd_flags_are_accepted(served: list[NodeConfig]) -> None:
    result = serve(*KUBEADM.split())
    assert result.exit_code == 0
    (config,) = served
    assert config.client_tls.client_cert_auth
    assert config.peer_tls.client_cert_auth
    assert config.watch_progress_notify_interval_s == 5
    assert config.initial_corrupt_check, "the gated feature is on by default"
    assert result.stderr.count("ignored: ") <= 1


def test_unreadable_config_file_is_rejected(tmp_path: Path) -> None:
    for text, name, told in (
        ("name = ", "t.toml", "is not valid TOML"),
        ("name: [", "e.yml", "is not valid YAML"),
        ("name: !!python/object:os.system x\n", "e.yml", "is not valid YAML"),
        ("- a\n- b\n", "e.yml", ":1 must be a mapping of settings"),
        ("[plugins.storage]\nsqlite = 1\n", "t.toml", "storage.sqlite must be a table"),
        ("plugins = 1\n", "t.toml", "plugins.NAME must be a table"),
        ("[auth.argon2]\nopslimit = 'moderate'\n", "t.toml", "rename [auth.NAME] to [plugins.auth.NAME]"),
        ("storage = 'lmdb'\n[storage.lmdb]\nmap_bytes = 1\n", "t.toml", "to [plugins.storage.NAME]"),
    ):
        assert told in said(serve("--config-file", str(file(tmp_path, text, name))))


@pytest.mark.parametrize(
    ("name", "text", "character"),
    [
        ("t.toml", '\tname = "a"\ndata-dir\xa0= "d"', "no-break space (U+00A0)"),
        ("t.toml", '# a\xa0comment\nsnapshot-count = "5\u200b"', "zero width space"),
        ("e.yml", "client-transport-security:\n\tauto-tls: true", "tab"),
        ("e.yml", "client-transport-security:\n\xa0\xa0auto-tls: true", "no-break space"),
        ("e.yml", "\nname:\xa0a\ndata-dir: d", "no-break space"),
        ("e.yml", "\nname:\u202fa", "narrow no-break space"),
    ],
)
@pytest.mark.usefixtures("served")
def test_errors_name_invisible_characters(tmp_path: Path, name: str, text: str, character: str) -> None:
    output = said(serve("--config-file", str(file(tmp_path, text, name))))
    assert f"line 2 has an invisible character: {character}" in output
    assert "line 1 has" not in output


def test_repeated_yaml_key_gets_a_warning_unless_it_overrides_a_merge(tmp_path: Path) -> None:
    text = "name: a\nname: b\npeer-transport-security:\n  auto-tls: true\n  auto-tls: false\n"
    path = file(tmp_path, text + "<<: {snapshot-count: 5}\nsnapshot-count: 6\n", "e.yml")
    resolved = resolve({"config_file": path})
    assert resolved.config.name == "b"
    assert resolved.doubtful == (
        f"{path}:2: name is also set on line 1: remove one of them",
        f"{path}:5: auto-tls is also set on line 4: remove one of them",
    )


def test_overridden_key_of_a_mapping_that_is_used_twice_is_not_repeated(tmp_path: Path) -> None:
    text = "client-transport-security: &tls {<<: {auto-tls: false}, auto-tls: true}\npeer-transport-security: *tls\n"
    found = read_config_file(file(tmp_path, text, "e.yml"))
    assert (found.values, found.repeated) == ({"auto-tls": True, "peer-auto-tls": True}, {})


@pytest.mark.parametrize(
    "later",
    [
        "client-transport-security:\n  auto-tls: true\n",
        "client-transport-security:\n",
        "  client-cert-auth:\n",
        "\t# a comment\n",
        " \t\n",
    ],
)
def test_repeated_keys_and_tabs_outside_values_lose_no_setting(tmp_path: Path, later: str) -> None:
    text = f"client-transport-security:\n  client-cert-auth: true\n{later}name:\ta\t# b\n"
    values = read_config_file(file(tmp_path, text, "e.yml")).values
    assert (values["client-cert-auth"], values["name"]) == (True, "a")


def test_repeated_merge_key_gets_a_warning(tmp_path: Path) -> None:
    """Some versions of PyYAML merge only the last one."""
    path = file(tmp_path, "<<: {name: a}\n<<: {snapshot-count: 5}\n", "e.yml")
    assert read_config_file(path).repeated == {1: f"{path}:2: << is also set on line 1: remove one of them"}


def test_misspelled_and_unsupported_variables_are_reported(served: list[NodeConfig]) -> None:
    result = serve(ETCD_DATADIR="x", ETCD_MAX_WALS="5", TRIMARAN_FUZZ_EXAMPLES="7", ETCD_WATCH_KEY="k")
    assert result.exit_code == 0
    assert "unknown variable ETCD_DATADIR. Did you mean ETCD_DATA_DIR?" in result.stderr
    assert "ETCD_MAX_WALS: trimaran does not support max-wals" in result.stderr
    assert "FUZZ" not in result.stderr
    assert "WATCH_KEY" not in result.stderr


@pytest.mark.usefixtures("served")
@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("TRIMARAN_AUDIT_LOGS", "TRIMARAN_AUDIT_LOG"),
        ("TRIMARAN_WRAPPER", "TRIMARAN_WRAPPERS"),
        ("TRIMARAN_DATADIR", "TRIMARAN_DATA_DIR"),
        ("TRIMARAN_data_dir", "TRIMARAN_DATA_DIR"),
        ("TRIMARAN_HEALTH_SOCK", "TRIMARAN_HEALTH_SOCKET"),
    ],
)
def test_misspelled_variable_of_our_own_is_refused(name: str, meant: str) -> None:
    for result in (serve(**{name: "x"}), CliRunner().invoke(main, ["config", "show"], env={name: "x"})):
        assert f"unknown variable {name}. Did you mean {meant}?" in said(result)


@pytest.mark.usefixtures("served")
def test_variables_of_an_application_are_skipped() -> None:
    words = ("URL", "STORE", "LOCATION", "SERVER", "ENDPOINTS")
    result = serve(**{f"TRIMARAN_{word}": "x" for word in words})
    assert (result.exit_code, result.stderr) == (0, "")


@pytest.mark.usefixtures("served")
def test_variables_of_a_kubernetes_service_are_skipped() -> None:
    endings = ("SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_CLIENT", "PORT", "PORT_2379_TCP_ADDR")
    result = serve(**{f"{service}_{each}": "1" for service in ("TRIMARAN", "ETCD") for each in endings})
    assert (result.exit_code, result.stderr) == (0, "")


def test_no_setting_looks_like_a_variable_of_a_kubernetes_service() -> None:
    assert not [each for each in SETTINGS if each.endswith("service-host") or "port" in each.split("-")]


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [("peer-client-cert-auth: false", False), ("peer-client-cert-auth: true", True), ("ca-file: old.pem", True)],
)
def test_key_that_etcd_ignores_in_a_security_section_changes_nothing(
    tmp_path: Path, line: str, is_reported: bool
) -> None:
    file = tmp_path / "etcd.yaml"
    file.write_text(f"peer-transport-security:\n  client-cert-auth: true\n  trusted-ca-file: ca.pem\n  {line}\n")
    read = read_config_file(file)
    assert read.settings() == {"peer_client_cert_auth": True, "peer_trusted_ca_file": "ca.pem"}
    assert [f"{file}:4: {line.partition(':')[0]} " in each for each in read.ignored()] == [True] * is_reported


@pytest.mark.parametrize(
    ("name", "text", "error"),
    [
        ("e.yaml", "peer-transport-security:\n  cert-fiel: x", '"cert-fiel". Did you mean cert-file?'),
        ("e.yaml", "peer-transport-security:\n  ca-file: x", '"ca-file". Did you mean trusted-ca-file?'),
        ("e.yaml", "Data-Dirs: x", '"Data-Dirs"'),
        ("t.toml", "data_dirs = 'x'", '"data_dirs"'),
    ],
)
def test_unknown_key_is_quoted_as_written(tmp_path: Path, name: str, text: str, error: str) -> None:
    (file := tmp_path / name).write_text(text)
    assert f"unknown setting {error}" in said(serve("--config-file", str(file)))


def test_variables_with_windows_line_endings_are_accepted(served: list[NodeConfig]) -> None:
    assert serve(ETCD_NAME="one\r", TRIMARAN_DATA_DIR="data\r").exit_code == 0
    [config] = served
    assert (config.name, config.data_dir) == ("one", Path("data"))


def test_settings_listed_as_unsupported_do_not_exist() -> None:
    assert not UNSUPPORTED & SETTINGS
    assert set(ALIASES.values()) <= SETTINGS
    for block in SECURITY_BLOCKS.values():
        for key in ("cert-file", "key-file", "client-cert-auth", "trusted-ca-file"):
            assert block + key in SETTINGS
    assert {flag for keys in SECURITY_KEYS.values() for flag in keys.values()} <= SETTINGS


def test_metrics_and_traces_reach_the_frontend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set by etcd's flags, current and former experimental ones; they override the plugin's table in the file."""
    made: list[NodeConfig] = []

    async def keep(config: NodeConfig, *_others: object) -> None:
        made.append(config)

    monkeypatch.setattr(serve_module, "_serve", keep)
    toml = '[plugins.frontend.etcd]\nmetrics = "basic"\n'
    toml += '[plugins.frontend.etcd.tracing]\nservice_name = "stores"\nsampling_rate = 1\n'
    words = ["--metrics=extensive", "--listen-metrics-urls", "http://127.0.0.1:2381,http://127.0.0.1:2382"]
    words += ["--experimental-enable-distributed-tracing", "--experimental-distributed-tracing-sampling-rate=7"]
    words += ["--listen-client-http-urls", "http://127.0.0.1:2383"]
    words += ["--config-file", str(file(tmp_path, toml, "own.toml"))]
    result = CliRunner().invoke(main, ["serve", *words])
    assert result.exit_code == 0, result.output
    assert made[0].plugin_options["frontend.etcd"] == {
        "metrics": "extensive",
        "listen_metrics_urls": ("http://127.0.0.1:2381", "http://127.0.0.1:2382"),
        "listen_client_http_urls": ("http://127.0.0.1:2383",),
        "tracing": {"enable": True, "service_name": "stores", "sampling_rate": 7},
    }


def test_passwords_are_not_shown() -> None:
    assert shown("--discovery-user", "me:secret")["discovery-user"] == ("***", "--discovery-user")


def test_plain_output_is_aligned_in_columns() -> None:
    lines = CliRunner().invoke(main, ["config", "show", "--name", "me"]).stdout.splitlines()
    assert lines[0].split() == ["name", "me", "--name"]
    assert len(lines) == len(SETTINGS)


def test_unsupported_critical_setting_prevents_startup(served: list[NodeConfig], tmp_path: Path) -> None:
    told = "trimaran does not support discovery. Ignoring it"
    assert f"ETCD_DISCOVERY: {told}" in said(serve(ETCD_DISCOVERY="http://a.example/x"))
    assert f"--discovery: {told}" in said(serve("--discovery=http://a.example/x"))
    path = file(tmp_path, "name: x\ndiscovery: http://a.example/x\n", "etcd.yml")
    assert f"{path}:2: {told}" in said(serve("--config-file", str(path)))
    assert served == []


def test_etcd_flags_without_effect_are_ignored_and_reported(served: list[NodeConfig]) -> None:
    flags = [
        "--max-wals",
        "5",
        "--logger=capnslog",
        "--enable-pprof",
        "--memory-mlock=false",
        "-name=one",
        "-data-dir",
        "d",
    ]
    result = serve(*flags)
    assert result.exit_code == 0, result.output
    assert (served[0].name, str(served[0].data_dir)) == ("one", "d")
    for unsupported in ("max-wals", "logger", "enable-pprof"):
        assert f"--{unsupported}: trimaran does not support {unsupported}" in result.stderr
    assert "mlock" not in result.stderr


def test_tls_and_keepalive_flags_reach_the_frontend(served: list[NodeConfig]) -> None:
    given = {
        "client-crl-file": "crl.pem",
        "client-cert-allowed-hostname": "a.example,b.example",
        "tls-min-version": "TLS1.3",
        "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "grpc-keepalive-min-time": "3s",
        "max-concurrent-streams": "7",
        "listen-client-urls": "https://localhost:2379",
        "auto-tls": "true",
    }
    assert serve(*(f"--{name}={value}" for name, value in given.items()), "--log-level=WARN").exit_code == 0
    options = served[0].plugin_options["frontend.etcd"]
    assert options["grpc_keepalive_min_time"] == 3.0
    assert options["max_concurrent_streams"] == 7
    for name in list(given)[:4]:
        assert options[name.replace("-", "_")] == given[name]


@pytest.mark.parametrize(
    ("encoding", "newline"),
    [("utf-8-sig", "\n"), ("utf-8-sig", "\r\n"), ("utf-8", "\r\n")],
    ids=["bom", "bom and crlf", "crlf"],
)
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("etcd.yml", "name: größe\nQuota-Backend-Bytes: 8.0e9\t# 8 GB\nmax-txn-ops: 7\t\n"),
        ("own.toml", 'name = "größe"\nquota-backend-bytes = 8_000_000_000\nmax-txn-ops = 7\n'),
    ],
)
def test_config_file_is_read_as_editors_save_it(
    name: str, text: str, encoding: str, newline: str, tmp_path: Path
) -> None:
    path = tmp_path / name
    path.write_bytes(text.replace("\n", newline).encode(encoding))
    found = shown("--config-file", str(path), LC_ALL="C")
    assert found["name"] == ("größe", f"{path}:1")
    assert found["quota-backend-bytes"] == ("8000000000", f"{path}:2")
    assert found["max-txn-ops"] == ("7", f"{path}:3")


def test_invalid_encoding_is_reported_with_its_line(tmp_path: Path) -> None:
    path = tmp_path / "etcd.yml"
    path.write_bytes("max-txn-ops: 7\nname: größe\n".encode("latin-1"))
    assert f"{path}:2 is not UTF-8: save the file as UTF-8" in said(serve("--config-file", str(path)))


@pytest.mark.parametrize(
    "flag",
    [
        "--advertise-client-urls=http://:2379",
        "--advertise-client-urls=http://${POD_IP}:2379",
        "--advertise-client-urls=http://10.0.0.1:3120x",
        "--initial-advertise-peer-urls=http://:2380",
    ],
)
def test_unusable_address_is_rejected(flag: str) -> None:
    setting, _, url = flag.partition("=")
    assert f"{setting} has {url!r}, which cannot be reached" in said(serve(flag))


def test_extra_comma_in_the_member_list_is_ignored(served: list[NodeConfig]) -> None:
    assert serve("--name=a", "--initial-cluster=a=http://localhost:2380,,").exit_code == 0
    assert served[0].initial_peer_urls() == {"a": ["http://localhost:2380"]}
