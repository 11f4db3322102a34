"""The `cluster` commands that only change files. tests/system/drills/test_composed.py runs them on a live cluster."""

import os
import re
import shutil
import socket
import subprocess
import sys
import tomllib
from unittest.mock import Mock

import pytest
from click import ClickException
from click.testing import CliRunner

from tests.apps.cli.composed import (
    add_old_data,
    back_up,
    cli,
    files,
    interruptions,
    revoked,
    serial_number,
    startable,
)
from tests.apps.cli.composed import prod as prod
from tests.servers import free_ports
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.loader import Plugins
from trimaran.hooks.transport import TransportError, TransportPlugin
from trimaran.runtime.storage.identity import read_identity
from trimaran_cli import main
from trimaran_cli.deployment.existing import Deployment
from trimaran_cli.deployment.members import _add, _leaving, _placed
from trimaran_settings.keywords import resolve
from trimaran_tcp.tcp import open_tcp


def roles(prod):
    [text] = {path.read_text() for path in prod.glob("hosts/*/policy.toml")}
    assert text.startswith("# Who may do what")
    return tomllib.loads(text)["roles"]


def as_written_before_0_5(prod):
    for path in prod.glob("hosts/*/member.toml"):
        path.write_text(re.sub(r".*crl-file.*\n|\{config_dir\}/", "", path.read_text()))
    for path in prod.glob("hosts/*/*.crl"):
        path.unlink()


def test_user_gets_a_role_and_the_output_says_what_to_copy(prod):
    words, before = ["cluster", "add-user", prod, "a.b@c", "--prefix", 'x"\n[', "--read-only"], files(prod)
    assert "give a.b@c read access" in cli(*words, "--dry-run")
    assert files(prod) == before
    cli(*words)
    after = files(prod)
    assert f"scp {prod}/hosts/m2/policy.toml 127.0.0.1:m2/" in cli(*words)
    assert files(prod) == after
    assert roles(prod)["user-a.b@c"] == {"users": ["a.b@c"], "allow": [{"prefix": 'x"\n[', "access": "read"}]}


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("add-user ../x", "not a valid name"),
        ("add-user app --role nope", "has no role"),
        ("add-user app --prefix app/*", "no wildcards"),
        ("remove-user root", "reserved"),
        ("remove-user m1", "there is no user"),
        ("restore", "--from"),
    ],
)
def test_mistake_changes_nothing(prod, words, message):
    (command, *rest), before = words.split(), files(prod)
    result = CliRunner().invoke(main, ["cluster", command, str(prod), *rest])
    assert (message in result.output, result.exit_code > 0, files(prod)) == (True, True, before)


@pytest.mark.parametrize("is_old", [False, True])
def test_removal_revokes_every_certificate_that_the_user_ever_had(prod, is_old):
    if is_old:
        as_written_before_0_5(prod)
    before, certificate = roles(prod), prod / "users/app/app.crt"
    cli("cluster", "add-user", prod, "app")
    assert "also keeps these roles: user-app" in cli("cluster", "add-user", prod, "app", "--role", "root")
    issued = {serial_number(certificate)}
    cli("cluster", "renew", prod)
    issued.add(serial_number(certificate))
    for copy in interruptions(prod, "remove-user", "app"):
        assert ("Restart" in cli("cluster", "remove-user", copy, "app")) == is_old
        assert (revoked(copy), roles(copy), len(issued)) == (issued, before, 2)
        assert "client-crl-file" in tomllib.loads((copy / "hosts/m2/member.toml").read_text())
    assert re.search(r"scp \S+/ca.crl \S+/policy.toml", cli("cluster", "add-user", copy, "app"))
    assert serial_number(copy / "users/app/app.crt") not in issued


@pytest.mark.long
def test_interrupted_restore_never_lets_old_and_new_data_start_together(prod):
    back_up(prod.parent)
    add_old_data([each.rename(prod / each.name) for each in list(prod.glob("hosts/*"))])
    for copy in interruptions(prod, "restore"):
        assert startable(copy.glob("m?")) in ({"old"}, set(), {"new"})
        assert cli("cluster", "restore", copy).count("Restored revision 2") == 2
        assert len(list(copy.glob("m?/data.old.*/only-copy"))) == 2


def test_printed_steps_for_other_machines_can_be_skipped_or_repeated(prod):
    def run(line):
        stand_ins = 'scp() { cp -Rp "$2" "${3#*:}"; }; ssh() { shift; "$@"; }; '
        return subprocess.run(["sh", "-c", stand_ins + line], cwd=remote, check=False).returncode

    back_up(prod.parent)
    remote = shutil.copytree(prod / "hosts", prod.parent / "remote")
    add_old_data(remote.iterdir())
    lines = re.findall(r"(?m)^  (?:scp|ssh) .*", cli("cluster", "restore", prod))
    run(lines[0].rpartition("&&")[0])
    for damage in (lambda path: os.truncate(path, 1), os.unlink):
        damage(*remote.glob("m1/restore-*/data/state.db"))
        assert run(lines[0].rpartition("&&")[2]) == run(lines[2]) == 1
    run(lines[0].rpartition("&&")[0])
    [script] = remote.glob("m1/restore-*/steps.sh")
    script.write_text(script.read_text().partition("case $1")[0])
    assert run(lines[0].rpartition("&&")[2]) != 0
    assert run(lines[0]) == 0
    shutil.copy(prod / "hosts/m1/member.toml", remote / "m1")  # removes the mark, which `prepare` must put back
    for line, expected in zip(lines * 2, [{"old"}, set(), *[{"new"}] * 6], strict=True):
        assert (run(line), startable(remote.iterdir())) == (0, expected)
        for each in [*remote.glob("*/restore-*/data/format"), *remote.glob("*/restore-*/*ed.toml")]:
            each.unlink()  # a repeated copy is interrupted
        assert run(lines[0].rpartition("&&")[2]) == 0
    assert [os.listdir(each) for each in remote.glob("*/data.old.*")] == [["only-copy"]] * 2
    assert not list(prod.glob("hosts/*/data"))


@pytest.mark.parametrize("is_remote", [False, True])
def test_restore_replaces_a_wal_dir_in_the_folder_and_keeps_the_old_log(prod, is_remote):
    back_up(prod.parent)
    file = prod / "hosts/m1/member.toml"
    file.write_text('wal-dir = "{config_dir}/wal"\n' + file.read_text())
    folder = shutil.copytree(file.parent, prod.parent / "m1") if is_remote else file.parent.rename(prod / "m1")
    for name in ("first", "second"):
        cli("cluster", "restore", prod)
        for parcel in prod.glob("restored/m1/*"):
            copy = shutil.copytree(parcel, folder / parcel.name, dirs_exist_ok=True)  # follows links, as scp does
            for step in ("prepare", "switch"):
                subprocess.run(["sh", copy / "steps.sh", step], check=True)
        with open_data_dir(folder / "data") as data:
            assert os.listdir(data.log_dir(folder / "wal")) == ["log"]
        (folder / "wal" / name).touch()
    assert sorted(os.listdir(folder / "data.old.1/log-dir")) == ["first", "log"]


@pytest.mark.parametrize("busy", ["directory", "port"])
def test_run_suggests_no_restore_if_something_is_only_in_use(prod, busy):
    member = Deployment(prod).members[0]
    open_data_dir(member.data_dir).close()
    command = [sys.executable, "-m", "trimaran", "cluster", "run", member.folder]
    with socket.create_server((member.host, member.ports[1])) if busy == "port" else open_data_dir(member.data_dir):
        output = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60).stderr
    assert "in use" in output
    assert not re.search("cluster restore|replace-member|salvage", output)


def test_restore_after_an_interrupted_change_of_members_makes_one_cluster(prod):
    back_up(prod.parent)
    file = prod / "hosts/m1/member.toml"
    file.write_text(file.read_text().partition("[members.m2]")[0])
    cli("cluster", "restore", prod)
    first, second = (read_identity(each).cluster for each in prod.glob("restored/*/*/data"))
    assert (first, "[members.m2]" in file.read_text()) == (second, True)


def test_dry_run_of_a_restore_checks_the_point(prod):
    back_up(prod.parent)
    before = files(prod)
    assert "to restore is revision 2" in cli("cluster", "restore", prod, "--to-rev", 2, "--dry-run")
    cli("cluster", "restore", prod, "--to", "2020-01-01T00:00:00Z", "--dry-run", code=1)
    assert files(prod) == before


@pytest.mark.parametrize("takes_ports", [True, False])
def test_third_party_transport_is_tried(tmp_path, monkeypatch, takes_ports):
    def open_transport(options):
        if options.listen_urls and not takes_ports:
            raise TransportError("not a path")
        return open_tcp(options)

    (installed := tmp_path / "other-1.dist-info").mkdir()
    (installed / "entry_points.txt").write_text("[trimaran.transport]\nother = other")
    (installed / "METADATA").write_text("Name: other\nVersion: 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(Plugins, "transport", lambda *_: TransportPlugin("other", "", open_transport))
    output = cli(
        "cluster",
        "init",
        tmp_path / "prod",
        "--no-backup",
        "--hosts",
        "db1",
        "--transport",
        "other",
        code=int(not takes_ports),
    )
    assert ("authenticates the members" if takes_ports else "not a path") in output
    assert (tmp_path / "prod").exists() == takes_ports


def test_tilde_is_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    back_up(tmp_path)
    cli("cluster", "init", "~/prod", "--port", free_ports(6), "--backup-url=~/other")
    assert str(tmp_path / "other") in (tmp_path / "prod/m1/member.toml").read_text()
    cli("cluster", "restore", "~/prod", "--from=~/backup", "--dry-run")


def test_braces_in_the_directory_are_not_placeholders(prod):
    moved = prod.rename(prod.with_name("{name}{x}"))
    assert resolve({"config_file": moved / "hosts/m1/member.toml"}).config.data_dir == moved / "hosts/m1/data"


def test_restore_does_not_guess_among_histories(prod):
    as_written_before_0_5(prod)
    back_up(prod.parent)
    back_up(prod.parent / "other")
    [other] = (prod.parent / "other/backup").glob("*/")
    other.rename(prod.parent / "backup" / other.name.replace("001-", "002-", 1))
    assert "several folders" in cli("cluster", "restore", prod, code=1)
    cli("cluster", "restore", prod, "--from", min((prod.parent / "backup").iterdir()))
    assert len(list(prod.glob("restored/*/*/data/format"))) == 2


def test_member_whose_folder_is_lost_is_not_forgotten(prod):
    back_up(prod.parent)
    shutil.rmtree(prod / "hosts/m2")
    assert "m2 has lost" in cli("cluster", "renew", prod)
    deployment = Deployment(prod)
    port = deployment.members[0].ports[0] + 2
    assert _placed(deployment, "m3", "127.0.0.1", None).client_port == port + 2
    with socket.create_server(("127.0.0.1", port)):
        assert "these are running: m2" in cli("cluster", "restore", prod, code=1)
    assert "cluster lacks m2" in cli("cluster", "restore", prod)
    assert _leaving(Deployment(prod), "m2").ports[0] == port
    assert f":{port}" not in (prod / "client/env").read_text()


@pytest.mark.parametrize(("command", "flags"), [("remove-user", []), ("add-user", ["--read-only"])])
def test_folder_that_has_missed_a_revocation_is_reported_and_not_copied(prod, command, flags):
    cli("cluster", "add-user", prod, "ada")
    away = (prod / "hosts/m1").rename(prod.parent / "away")
    cli("cluster", command, prod, "ada", *flags)
    away.rename(prod / "hosts/m1")
    warning = cli("cluster", "renew", prod)
    assert "m1 and m2 differ in their policy" in warning
    assert ("and ca.crl" in warning) == (command == "remove-user")
    deployment = Deployment(prod)
    with pytest.raises(ClickException, match="m1 and m2 differ"):
        _add(deployment, Mock(compared=Mock(members=[])), _placed(deployment, "m3", "127.0.0.1", None), dry_run=True)
    assert "differ" not in cli("cluster", command, prod, "ada", *flags)


def test_file_of_an_earlier_release_creates_no_data_in_another_folder(prod, monkeypatch):
    as_written_before_0_5(prod)
    back_up(prod.parent)
    monkeypatch.chdir(prod.parent)
    file = prod / "hosts/m1/member.toml"
    assert "relative to the working directory" in cli("snapshot", "restore", "backup", "--config-file", file, code=2)
    assert "relative to the working directory" in resolve({"config_file": file}).doubtful[0]
    assert not os.path.exists("data")
    monkeypatch.chdir(file.parent)
    assert resolve({"config_file": file}).doubtful == ()


@pytest.mark.parametrize(
    "flags",
    [
        "--storage nope",
        "--storage memory",
        "--transport unix",
        "--wrappers encrypted --plugin-option wrapper.encrypted.key_file=missing",
        "--plugin-option storage.sqlite.nope=1",
        "--order-option dsn=x",
        "--order postgresql --transport nacl",
    ],
)
def test_invalid_composition_writes_nothing(tmp_path, flags):
    assert "cannot create" in cli(
        "cluster", "init", tmp_path / "prod", "--no-backup", "--hosts", "127.0.0.1", *flags.split(), code=1
    )
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("appended", ["app.key", "ca.crt"])
def test_renewal_keeps_the_rest_of_a_file(prod, appended):
    cli("cluster", "add-user", prod, "app")
    path = prod / "users/app/app.crt"
    old, rest = serial_number(path), path.with_name(appended).read_text()
    path.write_text(path.read_text() + rest)
    cli("cluster", "renew", prod)
    assert serial_number(path) != old
    assert path.read_text().endswith(f"-\n{rest}")
    assert "PRIVATE" not in (prod / "issued.pem").read_text()


def test_certificate_in_use_is_renewed_or_reported(prod):
    assert "Warning" not in cli("cluster", "renew", prod)
    moved, file = (prod / "hosts/m1/server.crt").rename(prod / "hosts/m1/server.pem"), prod / "hosts/m1/member.toml"
    file.write_text(file.read_text().replace("server.crt", moved.name))
    cli("cluster", "init", prod.parent / "other", "--no-backup", "--hosts", "127.0.0.1")
    shutil.copy(prod.parent / "other/hosts/m1/server.crt", prod / "hosts/m2")
    old = serial_number(moved)
    assert re.findall(r"(\S+) was not renewed", cli("cluster", "renew", prod)) == ["hosts/m2/server.crt"]
    assert serial_number(moved) != old


def test_removal_keeps_the_revocation_list_of_another_ca(prod):
    cli("cluster", "init", prod.parent / "other", "--no-backup", "--hosts", "127.0.0.1")
    shutil.copytree(prod.parent / "other/ca", prod / "ca", dirs_exist_ok=True)
    earlier = (path := prod / "hosts/m2/ca.crl").read_text()
    for name in ("ada", "bob"):
        cli("cluster", "add-user", prod, name)
        cli("cluster", "remove-user", prod, name)
    assert (earlier in path.read_text(), path.read_text().count("BEGIN"), len(revoked(prod))) == (True, 2, 2)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change an owner")
def test_member_owns_the_files_that_root_creates_for_it(prod):
    as_written_before_0_5(prod)
    back_up(prod.parent)
    folder, _ = (each.rename(prod / each.name) for each in sorted(prod.glob("hosts/*")))
    for path in (folder, *folder.iterdir()):
        os.chown(path, 1234, 1234)
    cli("cluster", "add-user", prod, "app")
    cli("cluster", "remove-user", prod, "app")
    cli("cluster", "restore", prod)
    assert {path.stat().st_uid for path in folder.rglob("*")} == {1234}


def test_copy_of_a_folder_is_neither_run_nor_restored(prod):
    shutil.copytree(prod / "hosts/m1", prod / "hosts/m1.bak")
    assert "are both the member m1" in cli("cluster", "restore", prod, code=1)
    assert "are both the member m1" in cli("cluster", "run", prod / "hosts", code=1)
    assert not list(prod.glob("hosts/m1*/member.log"))


def test_ca_that_the_members_do_not_trust_is_reported(prod):
    cli("cluster", "init", prod.parent / "other", "--no-backup", "--hosts", "127.0.0.1")
    shutil.copytree(prod.parent / "other/ca", prod / "ca", dirs_exist_ok=True)
    with (prod / "hosts/m1/ca.crt").open("a") as bundle:
        bundle.write((prod / "ca/ca.crt").read_text())
    assert re.findall(r"(\S+) lacks ca/ca.crt", cli("cluster", "add-user", prod, "app")) == ["hosts/m2/ca.crt"]


def test_renewal_warns_of_a_certificate_that_lacks_the_address_of_its_member(prod):
    for file in prod.glob("hosts/*/member.toml"):
        file.write_text(file.read_text().replace("127.0.0.1", "localhost"))  # only server.crt has both
    warned = re.findall(r"(\S+) is not valid for localhost", cli("cluster", "renew", prod))
    assert warned == ["hosts/m1/peer.crt", "hosts/m2/peer.crt"]
