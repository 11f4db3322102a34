"""The record of certificates, a new member's settings, and the differences from a cluster, without running one."""

import re
import shutil
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import click
import pytest

from tests.apps.cli.composed import cli, files, interruptions, revoked, serial_number
from tests.apps.cli.composed import prod as prod
from trimaran_cli.deployment import certificates
from trimaran_cli.deployment.differences import LiveState, _summary, differences, problems_within
from trimaran_cli.deployment.existing import Deployment, read_toml
from trimaran_cli.deployment.members import _add, _leaving, _placed, _remove, _require_locked_out
from trimaran_client.data.values_cluster import Member
from trimaran_client.remote.certificates import client_context


def test_all_certificates_are_revoked_without_the_users_folder_and_with_an_offline_ca(prod):
    def with_ca(command, *words):
        shutil.copytree(safe, prod / "ca")
        output = cli("cluster", command, prod, *words)
        shutil.rmtree(prod / "ca")
        return output

    safe = (prod / "ca").rename(prod.parent / "safe")
    with_ca("add-user", "ada")
    hers = (prod / "users/ada").rename(prod.parent / "hers")
    issued = {serial_number(hers / "ada.crt")}
    for _ in range(2):
        assert "Give users/ada.crt to ada" in with_ca("renew")
        client_context(None, prod / "users/ada.crt", hers / "ada.key")
        issued.add(serial_number(prod / "users/ada.crt"))
    assert "Warning" not in with_ca("remove-user", "ada")
    assert (revoked(prod), len(issued)) == (issued, 3)
    assert "ada.crt" not in with_ca("renew")


def test_record_of_0_5_is_taken_over_and_a_gap_in_it_is_reported(prod, monkeypatch):
    monkeypatch.setattr(certificates, "BACKDATED", certificates.BACKDATED / 2)
    for name in ("ada", "bob"):
        cli("cluster", "add-user", prod, name)
    (prod / "issued.pem").unlink()
    (prod / "ca/issued").mkdir()
    serial = serial_number((prod / "users/ada/ada.crt").rename(prod / "ca/issued/1.crt"))
    assert "may lack earlier ones" in cli("cluster", "remove-user", prod, "bob")
    cli("cluster", "add-user", prod, "eve")
    shutil.rmtree(prod / "ca/issued")
    cli("cluster", "remove-user", prod, "ada")
    assert serial in revoked(prod)


def test_damaged_record_is_refused(prod):
    (prod / "issued.pem").write_text((prod / "issued.pem").read_text()[:-100])
    assert "damaged certificate" in cli("cluster", "renew", prod, code=1)


def test_renewal_names_what_it_leaves_out(prod):
    for name in ("ada", "bob"):
        cli("cluster", "add-user", prod, name)
    shutil.rmtree(prod / "users/ada")
    assert "earlier key stays valid" in cli("cluster", "add-user", prod, "ada")
    (prod / "users/bob/bob.crt").write_text("damaged")
    for path in prod.glob("hosts/*/policy.toml"):
        path.write_text(path.read_text().replace('["root"]', '["root", "eve"]'))
    output = cli("cluster", "renew", prod)
    for text in ("of ada was not renewed", "users/bob/bob.crt was not renewed", "no certificate to renew: eve."):
        assert text in output


def test_roots_key_is_replaced_even_after_an_interruption(prod):
    old = {serial_number(prod / "client/root.crt")}
    cli("cluster", "renew", prod)
    old.add(serial_number(prod / "client/root.crt"))
    for copy in interruptions(prod, "renew", "--rekey", "root"):
        cli("cluster", "renew", copy, "--rekey", "root")
        client_context(None, copy / "client/root.crt", copy / "client/root.key")
        assert revoked(copy) & {*old, serial_number(copy / "client/root.crt")} == old
        assert (copy / "client/root.key").read_text() != (prod / "client/root.key").read_text()


@pytest.mark.parametrize("ignores_case", [False, True])
def test_names_that_differ_only_in_case_are_not_confused(prod, ignores_case):
    cli("cluster", "add-user", prod, "Ada")
    cli("cluster", "remove-user", prod, "Ada")
    cli("cluster", "add-user", prod, "ada")
    if ignores_case:
        (prod / "users/Ada").symlink_to("ada")
        (prod / "users/ada/Ada.crt").symlink_to("ada.crt")
    before = files(prod / "users")
    for name in ("Ada", "Root", "CA"):
        assert "only in case" in cli("cluster", "add-user", prod, name, code=1)
    cli("cluster", "remove-user", prod, "Ada", code=int(ignores_case))
    assert files(prod / "users") == before
    for name in ("M1", "Client"):
        with pytest.raises(ValueError, match="only in case"):
            _placed(Deployment(prod), name, "127.0.0.1", None)


@pytest.mark.parametrize(
    ("host", "key", "value", "expected"),
    [
        ("192.0.2.3", "listen-metrics-urls", "http://0.0.0.0:9", "http://0.0.0.0:9"),
        ("192.0.2.3", "listen-metrics-urls", "http://192.0.2.1:9", None),
        ("127.0.0.1", "listen-metrics-urls", "http://0.0.0.0:9", None),
        ("192.0.2.3", "data-dir", "/srv/data", "/srv/data"),
        ("192.0.2.3", "data-dir", "/srv/NAME", "{config_dir}/data"),
        ("127.0.0.1", "wal-dir", "/srv/{name}", "/srv/{name}"),
        ("127.0.0.1", "audit-log", "{config_dir}/../audit", "{config_dir}/audit.log"),
        ("127.0.0.1", "log-outputs", "stderr,/srv/log", "stderr,{config_dir}/server.log"),
        ("192.0.2.3", "key-file", "{config_dir}/own.key", "{config_dir}/server.key"),
        ("127.0.0.1", "policy-file", "FOLDER/policy.toml", "{config_dir}/policy.toml"),
    ],
)
def test_new_member_inherits_no_address_or_path_of_another(prod, capsys, monkeypatch, host, key, value, expected):
    monkeypatch.setattr("trimaran_cli.deployment.members._wait_for_start", Mock())
    for each in Deployment(prod).members:
        (file := read_toml(each.file))[key] = value.replace("NAME", each.name).replace("FOLDER", str(each.folder))
        each.file.write_text(file.as_string())
        (each.folder / "own.key").touch()
    _add(Deployment(prod), Mock(compared=Mock(members=[])), _placed(Deployment(prod), "m3", host, None), dry_run=False)
    assert read_toml(prod / "hosts/m3/member.toml").get(key) == expected
    assert (f": {key} is" in capsys.readouterr().out) == (expected != value)
    assert not (prod / "hosts/m3/own.key").exists()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        ({"name": "", "client_urls": ()}, []),
        ({"peer_urls": ("https://other:1",)}, ["member update 1 --peer-urls https://127.0.0.1"]),
        ({"client_urls": ("https://other:1",)}, ["m2/member.toml 127.0.0.1:m2/"]),
        ({"name": "; other"}, ["trimaran member remove 1", "trimaran cluster run m2"]),
    ],
)
def test_each_difference_in_the_members_has_a_command(prod, change, expected):
    first, second = (
        Member(number, each.name, each.config.initial_advertise_peer_urls, (each.client_url,))
        for number, each in enumerate(Deployment(prod).members)
    )
    found = differences(Deployment(prod), LiveState([first, replace(second, **change)], {}))
    for difference, command in zip(found, expected, strict=True):
        assert command in difference.next_step
        assert "other:" not in difference.next_step


def test_replacement_copies_nothing_to_the_member_that_leaves(prod, capsys):
    joining = _placed(Deployment(prod), "m3", "127.0.0.3", None)
    _add(Deployment(prod), Mock(compared=Mock(members=[])), joining, replaces="m2", dry_run=False)
    assert re.findall(r":(m\d)/", capsys.readouterr().out) == ["m1"]


def test_expiring_users_and_damaged_files_are_reported(prod, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "CERTIFICATE_DAYS", 3)
        cli("cluster", "add-user", prod, "ada")
    shutil.rmtree(prod / "users")
    (prod / "hosts/m1/policy.toml").write_text("roles = 1")
    expected = ["m1 cannot load policy.toml", "the certificate of the user ada must be renewed"]
    assert [each.summary for each in problems_within(Deployment(prod))] == expected
    cli("cluster", "renew", prod)
    assert [each.summary for each in problems_within(Deployment(prod))] == expected[:1]


def without_m3(path, *flags, before_removal=lambda: None):
    """Returns m2's summary from before the removal, and the state of a cluster that has received all files."""
    cli("cluster", "init", path, "--hosts", "127.0.0.1,127.0.0.2,127.0.0.3", "--backup-url", path.parent / "b", *flags)
    before_removal()
    outdated = _summary((deployment := Deployment(path)).member("m2"))
    _remove(deployment, Mock(compared=LiveState([], {})), _leaving(deployment, "m3"), dry_run=False)
    members = [SimpleNamespace(id=number, name=f"m{number}") for number in (1, 2)]
    return outdated, LiveState(members, {each.id: _summary(Deployment(path).member(each.name)) for each in members}, 0)


def refusal_of_m3(path, live, leaving=None):
    try:
        return _require_locked_out(Deployment(path), live, "m3", leaving)
    except click.ClickException as error:
        return error.message


@pytest.mark.parametrize("flags", [[], ["--transport", "nacl"]])
def test_removed_name_is_reused_only_after_every_member_has_its_revocation(tmp_path, flags):
    outdated, live = without_m3(path := tmp_path / "prod", *flags)
    behind, silent = live._replace(files=live.files | {2: outdated}), live._replace(files={1: live.files[1]})
    unstarted = live._replace(members=[*live.members, SimpleNamespace(id=10, name="")])
    assert refusal_of_m3(path, live) is None
    assert "m2 lacks its revocation" in refusal_of_m3(path, behind)
    assert "upgrade or remove m2" in refusal_of_m3(path, silent)
    assert refusal_of_m3(path, silent, leaving=Deployment(path).member("m2")) is None
    assert "member a has not reported" in refusal_of_m3(path, unstarted)
    assert "m1 has not reported" in refusal_of_m3(path, LiveState(live.members, {}))
    shutil.rmtree(path / "hosts/m2")
    assert "m2 lacks its revocation" in refusal_of_m3(path, behind)


def test_name_whose_certificate_was_lost_is_not_reused(tmp_path):
    def lose():
        shutil.rmtree(path / "hosts/m3")
        (path / "issued.pem").unlink()

    _, live = without_m3(path := tmp_path / "prod", before_removal=lose)
    assert "certificate or key is unknown" in refusal_of_m3(path, live)


def test_name_is_not_reused_while_a_member_uses_another_revocation_list(tmp_path):
    def use_own_list():
        file = path / "hosts/m2/member.toml"
        shutil.copy(file.with_name("peer-ca.crl"), file.with_name("own.crl"))
        file.write_text(file.read_text().replace("peer-ca.crl", "own.crl"))

    _, live = without_m3(path := tmp_path / "prod", before_removal=use_own_list)
    assert "m2 lacks its revocation" in refusal_of_m3(path, live)


def test_replacement_with_a_taken_name_removes_nothing(prod, monkeypatch):
    cluster = Mock(
        compared=LiveState([SimpleNamespace(id=9, name="m9")], {}), is_serving=lambda each: each.name != "m1"
    )
    monkeypatch.setattr("trimaran_cli.deployment.members.connected", lambda _: nullcontext((Deployment(prod), cluster)))
    before = files(prod)
    assert "already has a member m9" in cli(
        "cluster", "replace-member", prod, "m1", "m9", "--host", "127.0.0.9", code=1
    )
    assert files(prod) == before


def test_repeated_removal_revokes_the_keys_of_all_earlier_members_of_the_name(tmp_path):
    _, live = without_m3(path := tmp_path / "prod", "--transport", "nacl")
    cluster = Mock(compared=LiveState([], {}))
    _add(Deployment(path), cluster, _placed(Deployment(path), "m3", "127.0.0.4", None), dry_run=False)
    _remove(Deployment(path), cluster, _leaving(Deployment(path), "m3"), dry_run=False)
    for file in path.glob("hosts/*/revoked-keys"):  # 0.5 revoked no keys
        file.unlink()
    _remove(Deployment(path), cluster, _leaving(Deployment(path), "m3"), dry_run=False)
    reported = {each.id: _summary(Deployment(path).member(each.name)) for each in live.members}
    assert refusal_of_m3(path, live._replace(files=reported)) is None
