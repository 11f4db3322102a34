"""`trimaran snapshot save`, with etcdctl's flags. tests/system/durability covers status and restore."""

from __future__ import annotations

import json
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner, Result

from tests.servers import Server, etcd, running, trimaran
from tests.system.durability.etcd_files import etcdctl, etcdctl_status
from trimaran_cli import main

ROOT = ("--user", "root:secret")


def save(file: Path, *flags: str, given: str = "") -> Result:
    return CliRunner().invoke(main, ["snapshot", "save", str(file), *flags], input=given)


def status(file: Path) -> dict[str, int]:
    result = CliRunner().invoke(main, ["snapshot", "status", str(file), "-w", "json"])
    assert result.exit_code == 0, result.output
    found: dict[str, int] = json.loads(result.output)
    return found


@pytest.fixture(params=[pytest.param(etcd, marks=pytest.mark.long), trimaran], ids=["etcd", "trimaran"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    with running(request.param(tmp_path / "server")) as started:
        etcdctl(started.url, "put", "hello", "world")
        yield started


def test_saved_snapshot_is_complete(server: Server, tmp_path: Path) -> None:
    file = tmp_path / "saved"
    result = save(file, "--endpoints", server.url)
    assert result.exit_code == 0, result.output
    assert str(file.stat().st_size) in result.output
    assert file.read_bytes()[-32:].hex() in result.output
    assert status(file)["revision"] == 2
    if server.kind == "etcd":
        assert status(file) == {"version": ""} | etcdctl_status(file)


def test_saved_snapshot_can_be_restored(server: Server, tmp_path: Path) -> None:
    assert save(tmp_path / "saved", "--endpoints", server.url).exit_code == 0
    (tmp_path / "new").mkdir()
    result = CliRunner().invoke(
        main, ["snapshot", "restore", str(tmp_path / "saved"), "--data-dir", str(tmp_path / "new" / "data")]
    )
    assert result.exit_code == 0, result.output
    with running(trimaran(tmp_path / "new")) as restored:
        assert etcdctl(restored.url, "get", "hello").splitlines() == ["hello", "world"]


def test_password_comes_from_a_flag_or_a_prompt(server: Server, tmp_path: Path) -> None:
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        etcdctl(server.url, *words.split())
    refused = save(tmp_path / "saved", "--endpoints", server.url)
    assert refused.exit_code == 1
    assert refused.output.startswith("Error: ")
    assert not (tmp_path / "saved").exists()
    wrong = save(tmp_path / "saved", "--endpoints", server.url, "--user", "root:wrong")
    assert wrong.exit_code == 2  # etcdctl's exit code for a rejected login
    assert "wrong" not in wrong.output
    for flags, given in (
        (ROOT, ""),
        (("--user", "root", "--password", "secret"), ""),
        (("--user", "root"), "secret\n"),
    ):
        result = save(tmp_path / "saved", "--endpoints", server.url, *flags, given=given)
        assert result.exit_code == 0, result.output
        assert "secret" not in result.output


def test_saving_over_tls_requires_a_client_certificate(tmp_path: Path) -> None:
    authority = trustme.CA()
    issued, own = authority.issue_cert("127.0.0.1", "localhost"), authority.issue_cert("client@example.org")
    files = {
        "ca": authority.cert_pem,
        "cert": issued.cert_chain_pems[0],
        "key": issued.private_key_pem,
        "own": own.private_key_and_cert_chain_pem,
    }
    for name, blob in files.items():
        blob.write_to_path(tmp_path / name)
    tls = ssl.create_default_context(cafile=str(tmp_path / "ca"))
    tls.load_cert_chain(tmp_path / "own")
    flags = [f"--cert-file={tmp_path}/cert", f"--key-file={tmp_path}/key", f"--trusted-ca-file={tmp_path}/ca"]
    with running(trimaran(tmp_path / "server", *flags, "--client-cert-auth", tls=tls)) as server:
        ours = [f"--cacert={tmp_path}/ca", f"--cert={tmp_path}/own", f"--key={tmp_path}/own"]
        result = save(tmp_path / "saved", "--endpoints", server.url, *ours)
        assert result.exit_code == 0, result.output
        for unsupported in ([], ours[:1]):
            refused = save(tmp_path / "refused", "--endpoints", server.url, *unsupported)
            assert refused.exit_code == 1, refused.output
            assert not (tmp_path / "refused").exists()


@pytest.mark.parametrize(
    ("flags", "said"),
    [
        (("--endpoints", "http://127.0.0.1:1,http://127.0.0.1:2"), "pass one endpoint"),
        (("--endpoints", "ftp://127.0.0.1:1"), "ftp"),
        (("--endpoints", "https://127.0.0.1:1", "--cert", "/dev/null"), "key_file"),
    ],
)
def test_invalid_flags_are_usage_errors(flags: tuple[str, ...], said: str, tmp_path: Path) -> None:
    result = save(tmp_path / "saved", *flags)
    assert result.exit_code == 128, result.output
    assert said in result.output
    assert not (tmp_path / "saved").exists()


def test_unreachable_member_is_an_error(tmp_path: Path) -> None:
    result = save(tmp_path / "saved", "--endpoints", "http://127.0.0.1:1")
    assert result.exit_code == 1
    assert "Next: check --endpoints" in result.output
    assert "Traceback" not in result.output
    assert list(tmp_path.iterdir()) == []
