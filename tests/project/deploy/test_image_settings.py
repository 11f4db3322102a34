"""The Containerfile's variables, entry point and health check, without the image."""

import json
import signal
from functools import partial

import pytest
import trustme
from click.testing import CliRunner

from tests.project.deploy.containers import WITHIN_S, Containers, image_environment, image_instruction
from tests.project.deploy.secured import enable_auth, run_with_tls, tls_secret, write_files
from tests.servers import REPOSITORY
from trimaran_cli import main

HTTPS = "https://0.0.0.0:2379"


@pytest.fixture
def show(tmp_path, monkeypatch):
    """Runs `config show` with the image's variables in `tmp_path`, which has certificates and stands for the volume."""
    monkeypatch.chdir(tmp_path)
    write_files(tmp_path, tls_secret(trustme.CA()))
    image = {name: value.replace("/var/lib/trimaran/", "") for name, value in image_environment().items()}

    def run(*flags, file=None, **variables):
        if file:
            write_files(tmp_path, dict([file]))
            flags += ("--config-file", file[0])
        return CliRunner().invoke(main, ["config", "show", "-w", "json", *flags], env=image | variables)

    return run


def settings(result):
    """{setting: (value, source)}"""
    assert result.exit_code == 0, result.output
    return {each["setting"]: (each["value"], each["from"]) for each in json.loads(result.stdout)}


def test_the_fallbacks_apply_without_other_settings_and_are_shown_as_the_source(show):
    result = show()
    shown = settings(result)
    assert shown["data-dir"] == ("data", "TRIMARAN_FALLBACK_DATA_DIR")
    assert shown["listen-client-urls"] == ("http://0.0.0.0:2379", "TRIMARAN_FALLBACK_LISTEN_CLIENT_URLS")
    assert shown["advertise-client-urls"] == ("http://127.0.0.1:2379", "TRIMARAN_FALLBACK_ADVERTISE_CLIENT_URLS")
    assert shown["[frontend.etcd] health_socket"][1] == "TRIMARAN_HEALTH_SOCKET"
    assert result.stderr == ""


@pytest.mark.parametrize(
    ("source", "advertised"),
    [
        ({"file": ("a.toml", f'listen-client-urls = "{HTTPS}"')}, ""),
        ({"file": ("a.toml", f'name = "a"\n[members.a]\nclient-urls = "{HTTPS}"')}, HTTPS),
        ({"file": ("etcd.yaml", f"listen-client-urls: {HTTPS}")}, ""),
        ({"ETCD_LISTEN_CLIENT_URLS": HTTPS}, ""),
        ({"TRIMARAN_LISTEN_CLIENT_URLS": HTTPS}, ""),
    ],
)
def test_any_other_source_overrides_the_listener_and_its_advertised_url(show, source, advertised):
    shown = settings(show("--cert-file=tls.crt", "--key-file=tls.key", **source))
    assert shown["listen-client-urls"][0] == HTTPS
    assert shown["advertise-client-urls"][0] == advertised  # empty: the listen URLs


@pytest.mark.parametrize(
    ("source", "listener"),
    [
        ({"file": ("a.toml", 'cert-file = "tls.crt"\nkey-file = "tls.key"')}, "client"),
        ({"file": ("etcd.yaml", "client-transport-security:\n  auto-tls: true")}, "client"),
        ({"ETCD_CLIENT_CERT_AUTH": "true", "ETCD_TRUSTED_CA_FILE": "ca.crt"}, "client"),
        ({"ETCD_PEER_AUTO_TLS": "true", "TRIMARAN_FALLBACK_LISTEN_PEER_URLS": "http://0.0.0.0:2380"}, "peer"),
    ],
)
def test_tls_settings_are_refused_with_a_fallback_listener_that_has_no_tls(show, source, listener):
    result = show(**source)
    assert result.exit_code == 2
    assert f"asks for TLS, but --listen-{listener}-urls falls back to http://0.0.0.0" in result.stderr


@pytest.mark.parametrize("source", [{"file": ("a.toml", 'data-dir = "other"')}, {"ETCD_DATA_DIR": "other"}])
def test_data_in_the_fallback_directory_is_not_abandoned(show, tmp_path, source):
    """Earlier images overrode both of these sources."""
    assert settings(show(**source))["data-dir"][0] == "other"
    write_files(tmp_path / "data", {"member": ""})
    assert "--data-dir is other, which has no member's data, but data has" in show(**source).stderr
    assert settings(show("--data-dir=other", **source))["data-dir"][0] == "other"
    write_files(tmp_path / "other", {"member": "member 1\ncluster 1\n"})
    assert settings(show(**source))["data-dir"][0] == "other"


def test_invalid_and_unknown_fallbacks_are_reported(show):
    invalid = show(TRIMARAN_FALLBACK_INITIAL_CLUSTER_STATE="old")
    assert invalid.exit_code == 2
    assert "TRIMARAN_FALLBACK_INITIAL_CLUSTER_STATE" in invalid.stderr
    assert "TRIMARAN_FALLBACK_NAME: this setting has no fallback" in show(TRIMARAN_FALLBACK_NAME="a").stderr


@pytest.mark.parametrize(
    ("flag", "source", "place"),
    [
        (
            "--listen-client-urls=http://0.0.0.0:2379",
            {"file": ("a.toml", f'listen-client-urls = "{HTTPS}"')},
            "a.toml:1",
        ),
        ("--listen-peer-urls=http://0.0.0.0:2380", {"ETCD_LISTEN_PEER_URLS": HTTPS}, "ETCD_LISTEN_PEER_URLS"),
        ("--client-cert-auth=false", {"TRIMARAN_CLIENT_CERT_AUTH": "true"}, "TRIMARAN_CLIENT_CERT_AUTH"),
        ("--authorization=rbac", {"file": ("a.toml", 'authorization = "policy,rbac"')}, "a.toml:1"),
        ("--plugin-option=frontend.etcd.linger=1", {"TRIMARAN_PLUGIN_OPTION": "a.b.c=1"}, "TRIMARAN_PLUGIN_OPTION"),
    ],
)
def test_a_protection_that_a_flag_overrides_is_reported(show, flag, source, place):
    """The chart configures members with flags."""
    assert f"ignored: {place}: overridden by {flag.partition('=')[0]}," in show(flag, **source).stderr


@pytest.mark.parametrize("setting", ["trusted-ca-file", "client-crl-file", "peer-cert-allowed-cn", "audit-log"])
def test_a_protection_that_an_empty_flag_turns_off_is_reported(show, setting):
    assert f"overridden by --{setting}," in show(f"--{setting}=", file=("a.toml", f'{setting} = "x"')).stderr


def test_an_override_that_protects_as_much_is_not_reported(show):
    file = ("a.toml", 'listen-client-urls = "http://0.0.0.0:1"\nauthorization = "rbac"\nclient-cert-auth = false')
    flags = ("--listen-client-urls=http://0.0.0.0:2", "--authorization=rbac", "--no-client-cert-auth")
    result = show(*flags, file=file, ETCD_CLIENT_CERT_AUTH="invalid")
    assert (result.exit_code, result.stderr) == (0, "")


def start(containers, *flags, **variables):
    command = [*json.loads(image_instruction("ENTRYPOINT")), "--listen-peer-urls=http://127.0.0.1:2380", *flags]
    return containers.start("member", command, variables, {"/var/lib/trimaran": containers.directory})


@pytest.mark.long
def test_the_health_check_passes_with_auth_and_client_certificates_until_the_member_stops(tmp_path):
    write_files(tmp_path, tls_secret(trustme.CA()))
    files = {"cert-file": "tls.crt", "key-file": "tls.key", "trusted-ca-file": "ca.crt"}
    flags = [f"--{flag}=/var/lib/trimaran/{name}" for flag, name in files.items()]
    with Containers(tmp_path, str) as containers:
        member = start(containers, *flags, "--client-cert-auth", f"--listen-client-urls={HTTPS}")
        containers.wait_until("member", lambda: containers.health_check("member").returncode == 0)
        enable_auth(partial(run_with_tls, tmp_path, containers.address("member", 2379)))
        assert json.loads(containers.health_check("member").stdout)["health"] == "true"

        member.process.send_signal(signal.Signals[image_instruction("STOPSIGNAL")])
        assert member.process.wait(WITHIN_S) == 0
        assert containers.health_check("member").returncode == 1
    assert (tmp_path / "data/member").exists()


def test_a_member_runs_without_its_health_socket(tmp_path):
    with Containers(tmp_path, str) as containers:
        member = start(containers, TRIMARAN_HEALTH_SOCKET="missing/health.sock")
        member.wait_healthy()
        assert "health_socket_failed" in member.log_tail()
        assert "no response on missing/health.sock" in containers.health_check("member").stderr


def test_the_standard_library_is_compiled_while_the_build_may_still_write_it():
    as_root = (REPOSITORY / "deploy/Containerfile").read_text().rpartition("\nFROM ")[2].partition("\nUSER ")[0]
    assert "\nRUN python -m compileall " in as_root
