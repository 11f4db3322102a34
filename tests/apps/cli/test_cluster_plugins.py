"""`trimaran cluster init` and the offline commands, with a third party's plugins."""

import json
import os
import tomllib
from pathlib import Path
from unittest.mock import Mock

import pytest
from cryptography import x509

from tests.apps.cli.composed import cli, files, serial_number
from tests.lib.settings import sources
from tests.lib.settings.sources import NONEMPTY, REMOTE, STAFF, TOKENS, documented, write
from trimaran import open_node_blocking
from trimaran_cli.deployment.differences import LiveState
from trimaran_cli.deployment.existing import Deployment
from trimaran_cli.deployment.members import _leaving, _remove
from trimaran_settings.keywords import resolve

MEMBER = Path("prod/hosts/m1")


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(*flags, code=0):
    return cli(
        "cluster",
        "init",
        "prod",
        "--hosts",
        "a.example,b.example",
        "--backup-url",
        "/mnt/shared/prod",
        *flags,
        code=code,
    )


def written():
    return tomllib.loads((MEMBER / "member.toml").read_text())


def test_members_folder_has_its_plugins_and_only_a_reference_to_the_secret():
    output = init(
        *("--authorization", write("src/people.py", STAFF), "--admission", write("src/check.py", NONEMPTY)),
        *("--transport", write("src/lan.py", documented("transport.md")), "--auth-token", write("src/t.py", TOKENS)),
        *("--plugin-option", f"auth.badge.seed.from_file={write('seed', 'Zq81x')}"),
        *("--plugin-option", "authorizer.staff.search_path=ou=people", "--plugin-option", "authorizer.staff.rules=a,b"),
    )
    assert f"Provide {os.path.abspath('seed')} on each machine" in output
    assert "The policy is consulted after staff" in output
    assert b"Zq81x" not in b"".join(files(Path("prod")).values())
    assert written()["plugins"] == {
        "auth": {"badge": {"seed": {"from_file": os.path.abspath("seed")}}},
        "authorizer": {"staff": {"search_path": "ou=people", "rules": [os.path.abspath(each) for each in "ab"]}},
    }
    os.rename("src", "gone")
    config = resolve({"config_file": MEMBER.rename("elsewhere, too") / "member.toml"}).config
    assert (config.authorization, config.admission) == (("staff", "policy"), ("nonempty",))
    assert (config.auth_token, list(config.transports), config.listen_peer_urls[0][:6]) == ("badge", ["lan"], "lan://")


@pytest.mark.parametrize("is_built_in", [True, False])
def test_only_the_built_in_transport_is_promised_to_check_certificates(is_built_in, capsys):
    init("--transport", "tls" if is_built_in else write("lan.py", documented("transport.md")))
    text = (MEMBER / "member.toml").read_text()
    assert ("cannot pose as a member" in text) == is_built_in
    assert ("# The transport lan may use these certificates, or ignore them" in text) != is_built_in
    deployment, serial = Deployment(Path("prod")), serial_number(MEMBER.with_name("m2") / "peer.crt")
    _remove(deployment, Mock(compared=LiveState([], {})), _leaving(deployment, "m2"), dry_run=False)
    assert [each.serial_number for each in x509.load_pem_x509_crl((MEMBER / "peer-ca.crl").read_bytes())] == [serial]
    assert ("The transport lan may ignore certificates" in capsys.readouterr().out) != is_built_in


def test_third_party_transport_keeps_its_peer_certificates():
    init("--transport", write("lan.py", documented("transport.md")))
    assert written()["peer-client-cert-auth"] is True
    before = (MEMBER / "peer.crt").read_text()
    cli("cluster", "renew", "prod")
    assert (MEMBER / "peer.crt").read_text() != before


def test_listed_policy_keeps_its_place():
    assert "consulted" not in init(
        "--authorization", f"policy,{write('staff.py', STAFF)}", "--auth-passwords", "argon2"
    )
    assert written()["authorization"] == ["policy", "{config_dir}/staff.py"]


def test_secret_may_be_missing_only_if_the_members_are_elsewhere():
    flags = ["--authorization", write("staff.py", STAFF), "--plugin-option", "authorizer.staff.bindpw.from_env=NOT_SET"]
    assert "NOT_SET is not set" in cli("cluster", "init", "prod", "--port", "21987", *flags, code=1)
    assert "'tyop'" in init(*flags, "--admission", "tyop", code=1)
    assert "no option bogus" in init(*flags, "--plugin-option", "auth.argon2.bogus=1", code=1)
    assert "cannot be opened on this machine" in init(*flags)


def test_options_after_a_token_plugin_keep_their_spaces_and_get_absolute_paths():
    write("the key", "k" * 64)
    init("--auth-token", "jwt,priv-key=the key,sign-method=HS256,audience=My Company")
    options = {"priv_key": os.path.abspath("the key"), "sign_method": "HS256", "audience": "My Company"}
    assert (written()["auth-token"], written()["plugins"]["auth"]["jwt"]) == ("jwt", options)


def test_option_of_the_shared_log_may_be_a_reference():
    init("--order", "postgresql", "--order-option", "dsn.from_file=dsn.txt")
    assert written()["plugins"]["order"]["postgresql"] == {"dsn": {"from_file": os.path.abspath("dsn.txt")}}


def test_different_files_with_one_name_are_refused():
    flags = ["--authorization", write("a/plugin.py", STAFF), "--admission", write("b/plugin.py", NONEMPTY)]
    assert "the file name plugin.py" in init(*flags, code=1)


@pytest.mark.parametrize("encrypts", [True, None, False])
def test_backup_gets_a_key_if_a_wrapper_may_encrypt(encrypts):
    output = init("--wrappers", write("sealed.py", sources.wrapper(encrypts)))
    has_key = encrypts is not False
    assert ("Keep a copy of prod/hosts/m1/backup.key" in output) == has_key
    assert ("key_file" in written().get("plugins", {}).get("tasks", {}).get("backup", {})) == has_key


def test_missing_plugin_does_not_block_the_commands_for_users():
    init("--authorization", write("staff.py", STAFF))
    (MEMBER / "staff.py").unlink()
    cli("cluster", "add-user", "prod", "alice", "--prefix", "a/")


@pytest.mark.parametrize("place", ["", "server"])
def test_source_gets_its_own_options(place):
    options = {"storage.remote": {"password": "right", "place": place}}
    with open_node_blocking(data_dir="data", storage=write("remote.py", REMOTE), plugin_options=options) as node:
        node.put("k", b"v")
    assert "use a snapshot" in init("--from", "data", code=1)
    flags = ["--from", "data", "--storage", "remote.py", "--plugin-option", "storage.remote.password=right"]
    if place:
        flags += ["--plugin-option", "storage.remote.place=server-{name}"]
        assert "--source-plugin-option" in init(*flags, code=1)
        flags += ["--source-plugin-option", "storage.remote.place=server"]
    assert "Copied revision 2 " in init(*flags)
    assert Path("server-m2/state.db").exists() == bool(place)


def test_offline_commands_accept_the_scheme_of_a_transport_in_a_file():
    with open_node_blocking(data_dir="data", listen_client_urls="http://127.0.0.1:0") as node:
        node.put("k", b"v")
        cli("snapshot", "save", "saved.db", "--endpoints", node.client_urls[0])
    write("lan.py", documented("transport.md"))
    write("all.toml", 'transports = "lan.py"\ndata-dir = "{name}"\n[members.m1]\npeer-urls = "lan://127.0.0.1:1"')
    cli("snapshot", "restore", "saved.db", "--config-file", "all.toml", "--name", "m1")
    flags = ["--transports", "lan.py", "--initial-advertise-peer-urls", "lan://127.0.0.1:1", "-w", "json"]
    assert json.loads(cli("salvage", "data", "salvaged", *flags).splitlines()[0])
