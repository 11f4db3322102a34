"""One settings model: every setting means the same as a flag, a variable, a key in a file and a keyword."""

from __future__ import annotations

import asyncio
import importlib
import json
import logging
import re
import subprocess
import sys
import tomllib
from dataclasses import fields, make_dataclass, replace
from datetime import timedelta
from typing import get_args, get_type_hints

import pytest
from click.testing import CliRunner

import trimaran
from tests.build import REPOSITORY
from tests.servers import free_port
from trimaran.hooks.option_types import checked
from trimaran.member.base.config import MemberConfig
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran_cli import main
from trimaran_etcd.gateway.site import command_line
from trimaran_settings import syntax
from trimaran_settings.build import complete, node_config
from trimaran_settings.keywords import resolve
from trimaran_settings.model import PYTHON_ONLY, SETTINGS
from trimaran_settings.targets import Field
from trimaran_support.secrets import without_secrets

serve_module = importlib.import_module("trimaran_cli.serve")

SAMPLES = {
    syntax.TEXT: "sample",
    syntax.INTEGER: "77",
    syntax.DURATION: "1m30s",
    syntax.SECONDS: "90",
    syntax.MILLISECONDS: "150",
    syntax.DIRECTORY: "some/where",
    syntax.FILE_MODE: "0660",
    syntax.PLUGIN: "sample",
    syntax.PLUGINS: "one,two",
    syntax.ONE_OR_MORE_PLUGINS: "one,two",
    syntax.TRANSPORTS: "one,two",
    syntax.URLS: "http://10.0.0.1:1,http://10.0.0.2:2",
    syntax.OPTIONS: "storage.lmdb.map_bytes=7",
    syntax.RETENTION: "2",
}
#: Valid values where the sample is not, and other settings that one needs.
VALUES = {
    "election_timeout": "2s",
    "initial_cluster": "default=http://10.0.0.1:1",
    "distributed_tracing_sampling_rate": "5",
}
NEEDS = {
    **{name: {"backup_url": "archive"} for name in SETTINGS if name.startswith("backup_") and name != "backup_url"},
    "client_cert_auth": {"trusted_ca_file": "ca"},
    "order_option": {"order": "postgresql"},
    "learner_promote_lag": {"learner_mode": "standby"},
    "learner_promote_wait": {"learner_mode": "standby"},
}
BASE = {"listen_client_urls": "http://127.0.0.1:1", "listen_peer_urls": "http://127.0.0.1:2"}


def sample(name):
    form, default = SETTINGS[name].syntax, SETTINGS[name].help.default
    if form is syntax.BOOLEAN:
        return "false" if default else "true"
    return VALUES.get(name) or SAMPLES.get(form) or form.name.strip("[]").split("|")[-1]


class StopError(Exception):
    pass


@pytest.fixture
def serve(monkeypatch):
    """The configuration and the values that `serve` arrives at, or its error text."""

    def stop(ctx, plugin_options, flags):

        raise StopError(node_config(plugin_options, flags), complete(ctx.params))

    monkeypatch.setattr(serve_module, "checked_settings", stop)

    def run(*arguments, **environment):
        result = CliRunner().invoke(main, ["serve", *arguments], env=environment)
        return result.exception.args if isinstance(result.exception, StopError) else result.output

    return run


def four_ways(serve, folder, given):
    """The results of `given` as flags, variables, a file for serve, a file for a node, and keywords."""
    file = folder / "trimaran.toml"
    file.write_text("".join(f"{SETTINGS[name].key} = {json.dumps(value)}\n" for name, value in given.items()))
    yield serve(*(f"--{SETTINGS[name].key}={value}" for name, value in given.items()))
    yield serve(**{f"TRIMARAN_{name.upper()}": value for name, value in given.items()})
    yield serve("--config-file", str(file))
    for keywords in ({"config_file": file}, {"data_dir": f"{given.get('name', 'default')}.trimaran", **given}):
        try:
            yield resolve(keywords)[:2]
        except ConfigError as error:
            yield str(error)


@pytest.mark.parametrize("name", SETTINGS)
def test_setting_has_the_same_effect_in_every_form(name, serve, tmp_path):
    others = {**BASE, **NEEDS.get(name, {})}
    results = [(config, values[name]) for config, values in four_ways(serve, tmp_path, {**others, name: sample(name)})]
    assert all(result == results[0] for result in results)
    outside_the_node = name.startswith(("discovery_", "log_l", "log_o", "log_f")) or name == "bcrypt_cost"
    assert (results[0][0] == resolve(others).config) == outside_the_node


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("max_txn_ops", "many", "'many' is not a valid integer"),
        ("corrupt_check_time", "1 hour", "'1 hour' is not a valid duration"),
        ("learner_mode", "stanby", "Did you mean 'standby'?"),
        ("listen_peer_urls", "localhost:2380", "'localhost:2380' is not a valid URL"),
    ],
)
def test_invalid_value_gets_the_same_message_in_every_form(name, value, text, serve, tmp_path):
    for result in four_ways(serve, tmp_path, {name: value}):
        assert text in " ".join(result.split())


def test_no_setting_exists_in_one_form_only():
    assert {param.name for param in serve_module.serve.params} == {*SETTINGS, "plugin_options"}
    assert set(trimaran.client.NodeSettings.__annotations__) == {*SETTINGS, *PYTHON_ONLY}
    node_fields = {field.name for field in fields(NodeConfig)}
    targets = {setting.target.name for setting in SETTINGS.values() if isinstance(setting.target, Field)}
    # The first two are computed from several settings.
    # The first four follow from how the node is opened,
    # and the `keeps_` fields from whether a setting is given.
    derived = {
        "is_embedded",
        "has_earlier_clients",
        "closed_second",
        "is_for_commands",
        "write_gate",
        "before_creation",
    }
    derived |= {"keeps_history", "keeps_alarm", "keeps_version", "has_log_reader"}
    assert node_fields - targets == {"learner_policy", "plugin_options", *derived}
    assert PYTHON_ONLY - node_fields == {"config_file"}


@pytest.mark.parametrize("name", [*SETTINGS, *sorted(PYTHON_ONLY)])
def test_none_is_a_valid_keyword_value_and_means_unset(name):
    assert type(None) in get_args(get_type_hints(trimaran.client.NodeSettings)[name])
    assert resolve({name: None}) == resolve({})


def test_defaults_are_the_same_in_every_layer():
    config = node_config({}, {})
    assert replace(config, listen_peer_urls=()) == NodeConfig()  # only a server listens for peers by default
    assert replace(config.member(), peer_schemes=()) == MemberConfig(peer_schemes=())


def test_every_field_of_the_member_is_changed_by_one_setting():
    default = resolve(BASE).config.member()
    changed_by = {field.name: [] for field in fields(MemberConfig)}
    for name in SETTINGS:
        member = resolve({**BASE, **NEEDS.get(name, {}), name: sample(name)}).config.member()
        for field, names in changed_by.items():
            if getattr(member, field) != getattr(default, field):
                names.append(name)
    assert {field: names for field, names in changed_by.items() if len(names) != 1} == {
        "election_ticks": ["heartbeat_interval", "election_timeout"],
        "is_embedded": [],
        "has_earlier_clients": [],
        "closed_second": [],
        "write_gate": [],
        "before_creation": [],
        "keeps_version": [],
        "is_for_commands": [],
        "has_network": [],  # only by having no listener
        "keeps_history": [],  # only by the value 0
        "keeps_alarm": [],  # only by false
    }
    assert changed_by["stream_max_age_s"] == ["auth_stream_max_age"]


def test_stream_max_age_reaches_the_member(serve):
    config, _ = serve("--auth-stream-max-age", "15m")
    assert config.member().stream_max_age_s == 900
    with pytest.raises(ConfigError, match=r"--auth-stream-max-age is -1\.0; it must not be negative"):
        resolve({"auth_stream_max_age": timedelta(seconds=-1)})


@pytest.mark.parametrize(
    ("value", "mode", "retention"),
    [
        ("1", "periodic", 3600),
        ("1s", "periodic", 1),
        (timedelta(minutes=90), "periodic", 5400),
        (0, "periodic", 0),
        (1000, "revision", 1000),
    ],
)
def test_retention_is_a_duration_or_a_number_of_revisions(value, mode, retention):
    keywords = {"auto_compaction_retention": value, "auto_compaction_mode": mode}
    assert resolve(keywords).config.auto_compaction_retention == retention


def test_python_number_as_a_retention_period_is_refused():
    with pytest.raises(ConfigError, match='write "3600s" or "3600h"'):
        trimaran.open_node_blocking(storage="memory", auto_compaction_retention=3600)


def test_timedelta_is_not_a_number_of_revisions():
    with pytest.raises(ConfigError, match="'1h' is not a number of revisions"):
        resolve({"auto_compaction_retention": timedelta(hours=1), "auto_compaction_mode": "revision"})


def test_every_duration_accepts_a_timedelta():
    durations = [name for name, each in SETTINGS.items() if each.syntax.name in ("DURATION", "SECONDS", "MILLISECONDS")]
    assert durations
    for name in durations:
        seconds = 0.125 if name.startswith("heartbeat") else 30.5
        others = {"backup_url": "s3://bucket/prefix", "learner_mode": "standby"}
        expected = resolve({name: f"{seconds}s", **others})
        assert resolve({name: timedelta(seconds=seconds), **others}) == expected, name


def test_plugin_option_in_seconds_accepts_a_timedelta():
    options = make_dataclass("Options", [("poll_s", float), ("ttl", str | float), ("poll_ms", float), ("size", int)])
    minute = timedelta(minutes=1)
    assert checked(options, {"poll_s": minute, "ttl": minute}) == {"poll_s": 60.0, "ttl": 60.0}
    for name in ("poll_ms", "size"):
        with pytest.raises(ValueError, match=f"{name} is datetime.timedelta"):
            checked(options, {name: minute})


def test_node_that_is_opened_twice_is_reported_as_open_in_this_process(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as node:
        with pytest.raises(trimaran.StorageLockedError, match=r"already open in this process: .* close that node"):
            trimaran.open_node_blocking(data_dir=tmp_path / "data")
        node.put("still", b"open")


def test_unknown_keyword_is_reported_with_the_nearest_setting():
    with pytest.raises(TypeError, match=r"unknown setting 'election_timeout_s'\. Did you mean election_timeout\?"):
        resolve({"election_timeout_s": 2})
    with pytest.raises(TypeError, match=r"unknown setting 'datadir'\. Did you mean data_dir\?"):
        resolve({"datadir": "x"})


def test_keywords_override_the_file_and_variables_are_not_read(tmp_path, monkeypatch):
    monkeypatch.setenv("TRIMARAN_SNAPSHOT_COUNT", "5")
    (tmp_path / "t.toml").write_text("max-txn-ops = 1\nmax-learners = 2\n[plugins.storage.lmdb]\na = 1\nb = 1\n")
    config = resolve(
        {
            "config_file": tmp_path / "t.toml",
            "max_txn_ops": 3,
            "election_timeout": timedelta(seconds=3),
            "plugin_options": {"storage.lmdb": {"b": 2}},
            "plugin_option": ["storage.lmdb.c.d=[1, 2]"],
        }
    ).config
    assert (config.max_txn_ops, config.max_learners, config.election_timeout_s) == (3, 2, 3.0)
    assert config.snapshot_count == NodeConfig().snapshot_count
    assert config.plugin_options == {"storage.lmdb": {"a": 1, "b": 2, "c": {"d": [1, 2]}}}


def test_embedded_node_follows_the_log_settings(tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "trimaran")
    trimaran.open_node_blocking(storage="memory", log_level="error").close()
    trimaran.open_node_blocking(storage="memory", log_outputs=tmp_path / "log", log_format="json").close()
    assert not caplog.records
    events = [json.loads(line)["event"] for line in (tmp_path / "log").read_text().splitlines()]
    assert events[:2] == ["plugins", "bootstrapped"]


@pytest.mark.long
def test_type_checker_knows_the_keywords(tmp_path):
    (tmp_path / "program.py").write_text(
        "import trimaran\n"
        "trimaran.open_node(config_file='f', election_timeout=2000, cert_file='c', auto_compaction_retention='1h')\n"
        "trimaran.open_node(election_timout=2000)\n"
        "trimaran.open_node(pre_vote=[])\n"
    )
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path / "cache", tmp_path / "program.py"]
    printed = subprocess.run(command, capture_output=True, text=True, check=False, cwd=REPOSITORY).stdout
    assert re.findall(r"program\.py:(\d+): error", printed) == ["3", "4"], printed


def test_asyncio_node_without_a_quorum_times_out(tmp_path):
    async def main():
        cluster = ",".join(f"{name}=http://127.0.0.1:{free_port()}" for name in "ab")
        async with trimaran.open_node_asyncio(name="a", data_dir=tmp_path, initial_cluster=cluster, open_timeout_s=0.5):
            pytest.fail("it has no quorum")

    with pytest.raises(TimeoutError, match=r"node a was not ready within 0\.5 s"):
        asyncio.run(main())


# Nothing is ignored silently.


def show(folder, text, *flags):
    (folder / "t.toml").write_text(text)
    return CliRunner().invoke(main, ["config", "show", "--config-file", str(folder / "t.toml"), *flags])


def test_options_of_a_frontend_without_a_listener_are_reported(tmp_path, caplog):
    said = "frontend.etcd (cors) have no effect"
    result = show(tmp_path, "listen-client-urls = ''\ncors = 'x'")
    assert (result.exit_code, said in result.stderr) == (0, True), result.output
    trimaran.open_node_blocking(config_file=tmp_path / "t.toml", storage="memory").close()
    assert said in caplog.text


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("policy-file = 'p.toml'", "not selected by --authorization"),
        ("[plugins.wrapper.encrypted]\nkey_file = 'k'", "not selected by --wrappers"),
        ("frontend = 'other'\ncors = 'x'", "frontend.etcd (cors) have no effect"),
        ("[plugins.storge.lmdb]", "Did you mean storage?"),
        ("[plugins.lmdb]\nx = 1", "options go under [plugins.KIND.NAME]"),
        ("plugins = 1", "options go under [plugins.KIND.NAME]"),
        ("storage = 'lmbd'", "no storage plugin is called 'lmbd'"),
        ("[plugins.storage.sqlite]\nx = 1", "takes no options"),
        ("order = 'postgresql'", "dsn"),
        ("pages = 'consol'", "no pages plugin"),
        ("services = 'nothing'", "no services plugin"),
        ("observers = 'audit'", "no audit log file"),
        ("auth-token = 'jwt,priv-key=missing.pem'", "missing.pem"),
        ("authorization = 'policy'\npolicy-file = 'missing.toml'", "missing.toml"),
        ("wrappers = 'encrypted'\n[plugins.wrapper.encrypted]\nkey-file = 'missing.key'", "missing.key"),
        ("listen-client-urls = 'https://0.0.0.0:1'\ncert-file = 'missing.pem'\nkey-file = 'k'", "missing.pem"),
        ("listen-client-urls = 'https://0.0.0.0:1'\nauto-tls = true\ncipher-suites = 'nope'", "names 'nope'"),
        ("listen-peer-urls = 'nacl://0.0.0.0:1'", "nacl.key"),
    ],
)
def test_config_show_refuses_what_serve_refuses(tmp_path, monkeypatch, text, said):
    monkeypatch.chdir(tmp_path)
    result = show(tmp_path, text)
    assert result.exit_code != 0
    assert said in " ".join(result.output.split()), result.exception
    assert [path.name for path in tmp_path.iterdir()] == ["t.toml"]


@pytest.mark.parametrize("options", [{"lmdb": {"a": 1}}, {"storage": {"lmdb": {}}}, {"storage.lmdb": 1}, ["a"]])
def test_wrong_shape_of_plugin_options_is_refused(options):
    with pytest.raises(ConfigError, match=r"write \{\"storage\.lmdb\""):
        resolve({"plugin_options": options})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("api_key", "s3cret"),
        ("apiKey", "s3cret"),
        ("accessToken", "s3cret"),
        ("headers", ["Authorization: Bearer s3cret"]),
        ("url", "postgresql://user:a s3cret@host/db"),
        ("endpoint", "user:s3cret@host:2379"),
        ("connection", "host=db password=a,s3cret"),
        ("bind_password_2", "s3cret"),
        ("client-secret", "s3cret"),
        ("url", "redis://user:s3cret@host/0"),
        ("url", "redis://:a/s3cret@x@host/0"),
        ("urls", ["https://host/path?access_token=s3cret&x=1"]),
        ("connection", "host=db password='a s3cret' user=me"),
        ("headers", {"Authorization": "Bearer s3cret"}),
        ("auth-token", "mine,secret=s3cret"),
        ("plugin-option", [("storage.mine.x", "s3cret")]),
    ],
)
def test_secrets_are_hidden(name, value):
    assert "s3cret" not in str(without_secrets(name, value))


@pytest.mark.parametrize(
    ("name", "value"),
    [("key-file", "/k"), ("password_file", "/p"), ("initial-cluster", f"a=nacl://{'0' * 64}@h:1,b=http://h:2")],
)
def test_paths_and_public_keys_are_shown(name, value):
    assert without_secrets(name, value) == value


def test_debug_vars_hides_the_same_secrets():
    words = [
        "--discovery-endpoints",
        "http://u:s3cret@h:1",
        "--auth-token=x,client-secret=s3cret",
        "--discovery-token=s3cret",
    ]
    shown = command_line(["trimaran", "serve", *words, "--discovery-password", "-s3cret", "--name", "a"])
    assert "s3cret" not in str(shown)
    assert shown[-2:] == ["--name", "a"]


def test_all_documented_toml_is_valid():
    pages = [REPOSITORY / "README.md", *(REPOSITORY / "docs").rglob("*.md")]
    blocks = [block for page in pages for block in re.findall(r"```toml\n(.*?)```", page.read_text(), re.DOTALL)]
    assert len(blocks) > 5
    for block in blocks:
        assert not any(isinstance(tomllib.loads(block).get(kind), dict) for kind in ("storage", "order", "auth")), block


# One file for a cluster.

CLUSTER = """
data-dir = "data/{name}"
[plugins.transport.nacl]
key_file = "{name}.key"
[members.a]
peer-urls = "http://10.0.0.1:2380"
client-urls = "http://10.0.0.1:2379"
[members.b]
peer-urls = ["http://b.example:2380"]
listen-peer-urls = "http://0.0.0.0:2380"
plugins.transport.nacl.key_file = "other.key"
"""


def test_member_finds_its_settings_by_name(serve, tmp_path):
    (path := tmp_path / "t.toml").write_text(CLUSTER)
    a, _ = serve("--config-file", str(path), "--name", "a")
    b, _ = serve("--config-file", str(path), TRIMARAN_NAME="b")
    assert a == resolve({"config_file": path, "name": "a"}).config
    assert a.initial_cluster == b.initial_cluster == "a=http://10.0.0.1:2380,b=http://b.example:2380"
    assert (str(a.data_dir), a.listen_peer_urls, a.listen_client_urls) == (
        "data/a",
        ("http://10.0.0.1:2380",),
        ("http://10.0.0.1:2379",),
    )
    assert (b.listen_peer_urls, b.initial_advertise_peer_urls) == (("http://0.0.0.0:2380",), ("http://b.example:2380",))
    assert [each.plugin_options["transport.nacl"]["key_file"] for each in (a, b)] == ["a.key", "other.key"]
    assert "the members a, b; choose one with --name" in " ".join(serve("--config-file", str(path)).split())
    assert "it has no member named 'c'" in " ".join(serve("--config-file", str(path), "--name", "c").split())


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        (
            "listen-peer-urls",
            "client-url",
            '[members.b] has the unknown setting "client-url". Did you mean client-urls?',
        ),
        ("data/{name}", "data/{member}", "data-dir has {member}, but the only placeholders are"),
        ("b.example:2380", "10.0.0.1:2380", "the members a and b have the same peer address"),
        ("[members.", "[member.", "Did you mean members?"),
    ],
)
def test_mistake_in_a_cluster_file_is_reported_to_every_member(tmp_path, old, new, said):
    assert said in " ".join(show(tmp_path, CLUSTER.replace(old, new), "--name", "a").output.split())


def test_member_finds_its_peer_urls_in_the_initial_cluster(serve):
    config, _ = serve("--name", "b", "--initial-cluster", "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380")
    assert config.listen_peer_urls == config.initial_advertise_peer_urls == ("http://10.0.0.2:2380",)


def test_snapshot_is_restored_and_checked_with_the_cluster_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.toml").write_text(CLUSTER)
    with trimaran.open_node_blocking(data_dir="old", listen_client_urls="http://127.0.0.1:0") as node:
        assert CliRunner().invoke(main, ["snapshot", "save", "s.db", "--endpoints", node.client_urls[0]]).exit_code == 0
    for command in (["snapshot", "restore", "s.db"], ["check", "data/b"]):
        assert "choose one with --name" in CliRunner().invoke(main, [*command, "--config-file", "t.toml"]).output
        result = CliRunner().invoke(main, [*command, "--config-file", "t.toml", "--name", "b"])
        assert result.exit_code == 0, result.output
    assert "2 member(s)" in result.output
    unselected = [
        "snapshot",
        "restore",
        "s.db",
        "--data-dir",
        "plain",
        "--plugin-option",
        "wrapper.encrypted.key_file=k",
    ]
    assert "not selected by --wrappers" in CliRunner().invoke(main, unselected).output
    assert not (tmp_path / "plain").exists()


@pytest.mark.parametrize("command", [["check", "."], ["sim", "--seeds", "1", "--storage", "sqlite"]])
def test_commands_that_load_plugins_take_their_options(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    trimaran.open_node_blocking(data_dir=".").close()
    result = CliRunner().invoke(main, [*command, "--plugin-option", "storage.sqlite.wrong=1"])
    assert "plugin sqlite takes no options, but was given: wrong" in result.output


def test_pytest_options_reach_the_plugins(tmp_path):
    (tmp_path / "test_it.py").write_text("def test_it(trimaran_node): pass")
    plugins = ["-p", "trimaran_testing.backends", "-p", "trimaran_testing.fixtures"]
    options = ["--trimaran-wrappers", "encrypted", "--trimaran-plugin-option", "wrapper.encrypted.key_file=missing.key"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, *options], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert re.search(r"^E .*missing\.key", done.stdout, re.MULTILINE), done.stdout
