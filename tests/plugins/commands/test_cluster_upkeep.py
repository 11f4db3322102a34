"""The `cluster` commands that only change files. tests/system/drills/test_composed.py runs them on a live cluster."""

import itertools
import os
import re
import shutil
import tomllib

import pytest
from click.testing import CliRunner
from cryptography import x509

import trimaran
from tests.plugins.commands.ports import free_ports
from trimaran_cli import main
from trimaran_settings.keywords import resolve


def cli(*words, code=0):
    result = CliRunner().invoke(main, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


@pytest.fixture
def prod(tmp_path):
    hosts = ["--hosts", "127.0.0.1,127.0.0.1", "--port", free_ports(4)]
    cli("cluster", "init", tmp_path / "prod", *hosts, "--backup-url", tmp_path / "backup")
    return tmp_path / "prod"


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def roles(prod):
    [text] = {path.read_text() for path in prod.glob("hosts/*/policy.toml")}
    assert text.startswith("# Who may do what")
    return tomllib.loads(text)["roles"]


def serial_number(path):
    return x509.load_pem_x509_certificate(path.read_bytes()).serial_number


def revoked(prod):
    return {each.serial_number for each in x509.load_pem_x509_crl((prod / "hosts/m2/ca.crl").read_bytes())}


def as_written_before_0_5(prod):
    for path in prod.glob("hosts/*/member.toml"):
        path.write_text(re.sub(r".*crl-file.*\n|\{config_dir\}/", "", path.read_text()))
    for path in prod.glob("hosts/*/*.crl"):
        path.unlink()


def back_up(folder, value=b"v"):
    with trimaran.open_node_blocking(data_dir=folder / value.decode(), backup_url=str(folder / "backup")) as node:
        node.put("k", value)


def interruptions(prod, command, *words):
    """Yields copies of the directory in which the command has failed, one for each of its changes."""

    def rename(source, target, real=os.rename):
        if ".restoring" not in str(target) and next(count) == last:
            raise OSError("injected")
        real(source, target)

    for last in itertools.count():
        copy, count = shutil.copytree(prod, prod.with_name(f"copy{last}")), itertools.count()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "rename", rename)
            if "injected" not in CliRunner().invoke(main, ["cluster", command, str(copy), *words]).output:
                assert last > 3
                return
        yield copy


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
    cli("cluster", "add-user", prod, "app", "--role", "root")
    issued = {serial_number(certificate)}
    cli("cluster", "renew", prod)
    issued.add(serial_number(certificate))
    for copy in interruptions(prod, "remove-user", "app"):
        cli("cluster", "remove-user", copy, "app")
        assert (revoked(copy), roles(copy), len(issued)) == (issued, before, 2)
        assert "client-crl-file" in tomllib.loads((copy / "hosts/m2/member.toml").read_text())
    cli("cluster", "add-user", copy, "app")
    assert serial_number(copy / "users/app/app.crt") not in issued


@pytest.mark.long
def test_interrupted_restore_never_lets_old_and_new_data_start_together(prod):
    back_up(prod.parent)
    for member in prod.glob("hosts/*"):
        (member / "data").mkdir()
        (member / "data/only-copy").touch()
    for copy in interruptions(prod, "restore"):
        startable = set()
        for member in copy.glob("hosts/*"):
            if (
                "has not finished"
                not in CliRunner().invoke(main, ["config", "show", f"--config-file={member}/member.toml"]).output
            ):
                startable.add(frozenset(os.listdir(member / "data")))
        assert len(startable) <= 1
        assert cli("cluster", "restore", copy).count("Restored revision 2") == 2
        assert len(list(copy.glob("hosts/*/data.old.*/only-copy"))) == 2


def test_restore_does_not_guess_among_histories(prod):
    as_written_before_0_5(prod)
    back_up(prod.parent)
    back_up(prod.parent, b"other")
    assert "several histories" in cli("cluster", "restore", prod, code=1)
    cli("cluster", "restore", prod, "--from", min((prod.parent / "backup").iterdir()))
    assert len(list(prod.glob("hosts/*/data/format"))) == 2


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
    assert "cannot create" in cli("cluster", "init", tmp_path / "prod", "--hosts", "127.0.0.1", *flags.split(), code=1)
    assert not list(tmp_path.iterdir())
