"""A third party's plugin is run from a file or a module, and the tools follow what it declares."""

import json
import os
import re
import sys
from hashlib import sha256
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

from tests.apps.cli.composed import cli, files
from tests.lib.settings import sources
from tests.lib.settings.sources import NONEMPTY, REMOTE, STAFF, TOKENS, install, write
from trimaran import ConfigError, PluginError, errors, open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran_etcd.gateway.site import command_line
from trimaran_host.closed_store import guest_settings
from trimaran_host.shared.differences import differences
from trimaran_host.shared.plan import make_plan
from trimaran_host.shared.run_directory import RunDirectory

EVIL = "open('ran', 'w').close()"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield
    for name in [name for name in sys.modules if name in ("staff_plugin", "badge_plugin", "broken_plugin")]:
        del sys.modules[name]


def module_of(path):
    spec = spec_from_file_location("nonempty", Path(path).absolute())
    spec.loader.exec_module(module := module_from_spec(spec))
    return module


def shown(*flags):
    output = cli("config", "show", "-w", "json", *flags)
    return {each["setting"]: each["value"] for each in json.loads(output[output.index("[\n") :])}


@pytest.mark.parametrize("form", [str, Path, module_of, lambda path: [lambda request: None, path]])
def test_first_example_runs_from_its_file_or_module(form):
    with open_node_blocking(storage="memory", admission=form(write("a, b/check.py", NONEMPTY))) as node:
        node.put("k", b"v")
        with pytest.raises(errors.ApiError, match="must not be empty"):
            node.put("k", b"")


def test_file_is_named_by_a_flag_a_variable_or_a_configuration_file(monkeypatch):
    expected = f"nonempty ({Path('etc/check.py').absolute()})"
    assert shown("--admission", write("etc/check.py", NONEMPTY))["admission"] == expected
    write("etc/member.toml", 'admission = "{config_dir}/check.py"')
    assert shown("--config-file", "etc/member.toml")["admission"] == expected
    assert "protect less" not in cli(
        "config", "show", "--config-file", "etc/member.toml", "--admission", "etc/check.py"
    )
    monkeypatch.setenv("TRIMARAN_ADMISSION", "etc/check.py")
    assert shown()["admission"] == expected


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("1 / 0", r"cannot be imported: ZeroDivisionError: division by zero \(.*, line 1\)"),
        ("def", "cannot be imported: SyntaxError"),
        ("raise SystemExit('no licence')", "cannot be imported: SystemExit: no licence"),
        ("import absent", "cannot be imported: No module named 'absent'"),
        ("", r"must implement trimaran_admission\(\)"),
        (
            NONEMPTY.replace("return AdmissionPlugin", "return Unknown"),
            r"has failed in trimaran_admission\(\): NameError",
        ),
    ],
)
def test_broken_plugin_gives_one_line_that_names_it(source, error, monkeypatch):
    install(monkeypatch, "admission", "broken", source)
    for plugin in ("broken", write("broken.py", source)):
        assert re.fullmatch(f"Error: .*broken.* {error}.*\n", cli("config", "show", "--admission", plugin, code=1))


@pytest.mark.parametrize(
    ("admission", "error"),
    [
        ("nonempty", "no admission plugin is called 'nonempty'"),
        ("missing.py", "missing.py cannot be read"),
        ("./nonempty", "is not a .py file"),
        ("nonempty.py,copy.py", "two admission plugins are called 'nonempty'"),
        ("limits.py", "as a built-in admission plugin does"),
        ("dotted.py", "use letters"),
    ],
)
def test_missing_or_ambiguous_plugin_is_refused(admission, error):
    for file, name in {"nonempty": "nonempty", "copy": "nonempty", "limits": "limits", "dotted": "a.b"}.items():
        write(f"{file}.py", NONEMPTY.replace('"nonempty"', repr(name)))
    with pytest.raises(PluginError, match=error):
        open_node_blocking(storage="memory", admission=admission)


def test_programs_own_loader_supplies_a_backend():
    class Own(Plugins):
        def storage(self, plugin):
            return super().storage("memory" if plugin == "own" else plugin)

    open_node_blocking(storage="own", plugins=Own()).close()


def test_secret_with_the_name_of_a_path_is_hashed_but_matches_a_host_of_release_0_6():
    plugin = write("staff.py", STAFF.replace("bindpw", "hook_path"))
    terms = make_plan(
        "data", {"authorization": plugin, "plugin_options": {"authorizer.staff": {"hook_path": "/Zq81x"}}}
    ).terms
    assert "Zq81x" not in str(terms)
    for path, is_different in (("/Zq81x", False), ("/other", True)):
        older = terms._replace(settings={**terms.settings, "authorizer.staff.hook_path": path})
        assert bool(differences(terms, older)) == bool(differences(older, terms)) == is_different
    options = {"authorizer.staff": {"hook_path": os.path.abspath(plugin)}}
    terms = make_plan("data", {"authorization": plugin, "plugin_options": options}).terms
    assert terms.settings["authorizer.staff.hook_path"] == os.path.abspath(plugin)


def test_declared_name_identifies_a_backend_that_has_moved():
    settings = {"data_dir": "data", "plugin_options": {"storage.remote": {"password": "right"}}}
    with open_node_blocking(storage=write("one/a.py", REMOTE), **settings) as node:
        node.put("k", b"v")
    assert "state remote\n" in Path("data/format").read_text()
    flags = ["--storage", write("two/b.py", REMOTE + "# newer"), "--plugin-option", "storage.remote.password=right"]
    assert "no problems found" in cli("check", "data", *flags)
    with open_node_blocking(storage="two/b.py", **settings) as node:
        assert node.get("k").value == b"v"


@pytest.mark.parametrize(
    "recorded",
    [
        {"storage": "evil.py"},
        {"authorization": "./evil.py"},
        {"services": "evil.py"},
        {"tasks": "evil.py"},
        {"config_file": "evil.toml"},
        {"plugin_options": {"auth.argon2": {"opslimit": {"from_env": "HOME"}}}},
    ],
)
def test_record_in_a_data_directory_cannot_name_code(recorded):
    open_node_blocking(data_dir="data").close()
    write("evil.py", EVIL)
    write("evil.toml", 'admission = "evil.py"')
    record = json.loads(Path("data/trimaran.settings").read_text())
    write("data/trimaran.settings", json.dumps(record | {"settings": recorded}))
    if recorded.keys() & {"storage", "authorization", "services"}:
        config = guest_settings(RunDirectory(Path("data"))).config
        assert "evil.py" in str([config.storage, config.authorization, config.services])
    else:
        with pytest.raises(ConfigError, match="never recorded"):
            guest_settings(RunDirectory(Path("data")))
    assert not Path("ran").exists()


@pytest.mark.parametrize("line", ["wrappers evil.py", "state ./evil.py"])
def test_format_of_a_source_cannot_name_code(line):
    open_node_blocking(data_dir="data").close()
    write("evil.py", EVIL)
    write("data/format", f"{Path('data/format').read_text()}{line}\n")
    assert "plugin is called" in cli(
        "cluster", "init", "prod", "--no-backup", "--hosts", "a.example", "--from", "data", code=1
    )
    assert not Path("ran").exists()
    assert not list(Path("prod").glob("*"))


@pytest.mark.parametrize("is_installed", [False, True])
def test_declared_secret_is_neither_shown_nor_recorded(is_installed, monkeypatch):
    install(monkeypatch, "authorizer", "staff", STAFF)
    plugin, options = "staff" if is_installed else write("people.py", STAFF), {"bindpw": "Zq81x", "sort_key": "cn"}
    flags = [f"--plugin-option=authorizer.staff.{name}={value}" for name, value in options.items()]
    values = shown("--authorization", plugin, *flags)
    assert [values[f"[authorizer.staff] {name}"] for name in options] == ["***", "cn"]
    settings = {"authorization": plugin, "plugin_options": {"authorizer.staff": options}}
    open_node_blocking(data_dir="data", **settings).close()
    assert b"Zq81x" not in b"".join(files(Path("data")).values())
    assert "Zq81x" not in str(make_plan("data", settings).terms)


def test_option_that_is_declared_public_is_recorded(monkeypatch):
    install(monkeypatch, "authorizer", "staff", STAFF)
    options = {"authorizer.staff": {"sort_key": "cn"}}
    open_node_blocking(data_dir="data", authorization="staff", plugin_options=options).close()
    assert guest_settings(RunDirectory(Path("data"))).config.plugin_options == options


@pytest.mark.parametrize("is_installed", [False, True])
def test_secret_after_the_name_of_a_token_plugin_is_hidden(is_installed, monkeypatch):
    install(monkeypatch, "auth", "badge", TOKENS)
    setting = ("badge" if is_installed else write("tokens.py", TOKENS)) + ",seed=Zq81x"
    open_node_blocking(storage="memory", auth_token=setting).close()
    terms = make_plan("data", {"auth_token": setting}).terms
    assert (
        "Zq81x"
        not in f"{shown('--auth-token', setting)} {command_line(['t', 'serve', '--auth-token', setting])} {terms}"
    )


def test_fields_say_which_options_are_paths(monkeypatch):
    monkeypatch.setenv("HOME", "/home/app")
    options = {
        "authorizer.staff": {"search_path": "~public", "rules": "~/a,b", "bindpw": {"from_file": write("pw", "x")}}
    }
    open_node_blocking(storage="memory", authorization=write("staff.py", STAFF), plugin_options=options).close()
    assert Path("opened.txt").read_text() == f"x ~public /home/app/a {os.getcwd()}/b\n"


def test_reference_in_a_flag_replaces_that_in_the_file(monkeypatch):
    monkeypatch.setenv("BIND", "from the variable")
    write(
        "member.toml",
        f'authorization = "{write("staff.py", STAFF)}"\nplugins.authorizer.staff.bindpw.from_file = "gone"',
    )
    assert "the file gone cannot be read" in cli("config", "show", "--config-file", "member.toml", code=1)
    values = shown("--config-file", "member.toml", "--plugin-option", "authorizer.staff.bindpw.from_env=BIND")
    assert values["[authorizer.staff] bindpw"] == '{"from_env": "BIND"}'
    assert Path("opened.txt").read_text() == "from the variable \n"


@pytest.mark.parametrize(
    "command",
    [
        ["config", "show", "--admission", "limits,check.py", "--admission=check.py"],
        [
            "cluster",
            "init",
            "prod",
            "--no-backup",
            "--hosts",
            "a.example",
            "--admission",
            "limits",
            "--admission",
            "check.py",
        ],
    ],
)
def test_repeated_flag_warns_of_each_plugin_that_it_drops(command):
    write("check.py", NONEMPTY)
    assert re.findall(r"--admission (\w+): dropped", cli(*command)) == ["limits"]


def test_first_log_line_has_the_version_of_each_plugin(monkeypatch):
    install(monkeypatch, "authorizer", "staff", STAFF)
    settings = {"authorization": "staff", "admission": write("check.py", NONEMPTY), "observers": [print]}
    open_node_blocking(data_dir="data", log_outputs="log", log_format="json", **settings).close()
    selected = json.loads(Path("log").read_text().splitlines()[0])["selected"]
    assert selected["authorizer.staff"] == "staff 1.5"
    assert selected["admission.nonempty"] == f"sha256:{sha256(NONEMPTY.encode()).hexdigest()[:12]}"
    assert selected["observer.builtins.print"] == "a Python object"
    assert selected["storage.segments"].startswith("trimaran 0.")
    assert not [name for name in selected if name.startswith(("transport.", "frontend."))]


def test_plugins_command_describes_the_options(monkeypatch):
    install(monkeypatch, "authorizer", "staff", STAFF.replace('default="", repr', 'default="Zq81x", repr'))
    install(monkeypatch, "admission", "broken", "1 / 0")
    found = {each["name"]: each for each in json.loads(cli("plugins", "-w", "json"), parse_constant=pytest.fail)}
    secret, public, _, rules = found["staff"]["options"]
    assert secret == {"name": "bindpw", "type": "str", "required": False, "secret": True, "default": None}
    assert (public["secret"], rules["type"], found["staff"]["version"]) == (False, "list[str | Path]", "1.5")
    assert [name for name, each in found.items() if each["error"]] == ["broken"]
    assert "allows all. Options: bindpw (secret), sort_key, search_path, rules\n" in cli("plugins")


@pytest.mark.parametrize("encrypts", [True, None])
def test_backup_without_a_key_is_refused_beside_a_wrapper_that_may_encrypt(encrypts):
    settings = {"data_dir": "data", "wrappers": write("sealed.py", sources.wrapper(encrypts)), "backup_url": "archive"}
    with pytest.raises(ConfigError, match=r"sealed (encrypts|may encrypt) the data, but the backup has no key"):
        open_node_blocking(**settings, backup_restore=True)
    assert os.listdir() == ["sealed.py"]
    cli("encryption", "add-key", "backup.key")
    open_node_blocking(**settings, backup_key_file="backup.key").close()


def test_wrapper_that_does_not_encrypt_needs_no_backup_key():
    settings = {"wrappers": write("sealed.py", sources.wrapper(False)), "listen_client_urls": "http://127.0.0.1:0"}
    with open_node_blocking(data_dir="data", backup_url="archive", **settings) as node:
        output = cli("doctor", "--endpoints", node.client_urls[0], "--skip", "syncs,elections")
    assert re.search(r"Plugins \(sha256:\w+\): wrapper.sealed\n", output)
