"""Which clients TLS accepts: revoked certificates, names, versions; and files that change while the server runs."""

from __future__ import annotations

import errno
import os
import ssl
import subprocess
import urllib.request
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.plugins.transport.certificates import NamesakeAuthority, write_authority, write_pair, write_revoked
from tests.servers import require_tool, running, trimaran
from trimaran.hooks.frontend import TlsFiles
from trimaran.hooks.transport import PeerTlsFiles
from trimaran_etcd.client_tls import ClientPipe, ClientTls, TlsRules, describe_tls_error
from trimaran_support.certificate_names import subject_of
from trimaran_support.tls_files import TlsFileError, TlsPipe
from trimaran_tcp.certificates import Certificates

CURRENT = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
DROPPED = "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA"
TLS_1_3 = "TLS_AES_128_GCM_SHA256"


class Log:
    def __init__(self) -> None:
        self.events: list[str] = []

    def __getattr__(self, level: str) -> Any:
        return lambda event, **values: self.events.append(event)


@pytest.fixture
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture
def files(tmp_path: Path, authority: trustme.CA) -> TlsFiles:
    cert, key = write_pair(authority.issue_cert("server.example"), tmp_path / "server")
    return TlsFiles(cert, key, write_authority(authority, tmp_path / "ca.pem"), True)


def port(files: TlsFiles, log: Any = None, **rules: Any) -> ClientTls:
    return ClientTls(files, TlsRules(**rules), ["h2"], log or Log())


def client(authority: trustme.CA, certificate: trustme.LeafCert) -> ssl.SSLContext:
    context = ssl.create_default_context()
    authority.configure_trust(context)
    certificate.configure_cert(context)
    return context


def shake_hands(server: ClientPipe, context: ssl.SSLContext, session: ssl.SSLSession | None = None) -> TlsPipe:
    """Do the handshake as a client. Raises the server's error."""
    side = TlsPipe(context, "server.example")
    if session is not None:
        side._object.session = session
    while not server.ready:
        side.shake_hands()
        server.feed(side.take_output())
        server.shake_hands()
        if server.failure is not None:
            raise server.failure
        side.feed(server.take_output())
    return side


def refusal(tls: ClientTls, context: ssl.SSLContext) -> str:
    """The server's reason to refuse a client whose certificate is valid; empty if it accepts the client."""
    server = tls.layer()
    shake_hands(server, context)
    return server.refusal()


@pytest.mark.parametrize(("form", "outdated"), [("PEM", ""), ("DER", ""), ("PEM", "200102000000Z")])
def test_a_revoked_certificate_is_refused_and_another_is_not(
    form: str, outdated: str, tmp_path: Path, authority: trustme.CA, files: TlsFiles
) -> None:
    openssl = require_tool("openssl")
    ann, bob = authority.issue_cert("ann.example"), authority.issue_cert("bob.example")
    write_pair(bob, tmp_path / "bob")
    authority.private_key_pem.write_to_path(tmp_path / "ca.key")
    (tmp_path / "list").touch()
    (tmp_path / "ca.cnf").write_text(
        "[ca]\ndefault_ca=it\n[it]\ndatabase=list\ndefault_md=sha256\ndefault_crl_days=9\n"
    )
    ca = [openssl, "ca", "-config", "ca.cnf", "-cert", "ca.pem", "-keyfile", "ca.key"]
    times = ["-crl_lastupdate", "200101000000Z", "-crl_nextupdate", outdated] if outdated else []
    for command in (
        [*ca, "-revoke", "bob.pem"],
        [*ca, "-gencrl", "-out", "crl.pem", *times],
        [openssl, "crl", "-in", "crl.pem", "-outform", form, "-out", "crl"],
    ):
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, timeout=60)
    tls = port(files, client_crl_file=str(tmp_path / "crl"))
    assert refusal(tls, client(authority, ann)) == ""
    assert refusal(tls, client(authority, bob)) == "its certificate is revoked by --client-crl-file"


def test_a_clients_certificate_must_have_an_allowed_name(authority: trustme.CA, files: TlsFiles) -> None:
    tls = port(files, client_cert_allowed_hostname=("ann.example", "carol.example"))
    assert refusal(tls, client(authority, authority.issue_cert("carol.example"))) == ""
    reported = refusal(tls, client(authority, authority.issue_cert("bob.example")))
    assert (
        reported
        == "its certificate is for bob.example, but --client-cert-allowed-hostname is 'ann.example,carol.example'"
    )


def test_versions_and_cipher_suites_are_enforced(authority: trustme.CA, files: TlsFiles) -> None:
    context = client(authority, authority.issue_cert("ann.example"))
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    chosen = shake_hands(port(files, tls_max_version="TLS1.2", cipher_suites=(suite,)).layer(), context)
    assert chosen._object.cipher() == ("ECDHE-ECDSA-AES256-GCM-SHA384", "TLSv1.2", 256)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match=r"(?i)protocol"):
        shake_hands(port(files, tls_min_version="TLS1.3").layer(), context)


@pytest.mark.parametrize(
    ("rules", "said"),
    [
        ({"tls_min_version": "1.2"}, "--tls-min-version is '1.2'; expected one of TLS1.2, TLS1.3"),
        ({"tls_min_version": "TLS1.3", "tls_max_version": "TLS1.2"}, "--tls-max-version is below --tls-min-version"),
        ({"cipher_suites": ("TLS_MADE_UP",)}, "--cipher-suites names 'TLS_MADE_UP'"),
        ({"cipher_suites": (CURRENT, "TLS_RSA_WITH_AES_128")}, "--cipher-suites names 'TLS_RSA_WITH_AES_128'"),
        ({"cipher_suites": (DROPPED,)}, "names no TLS 1.2 suite"),
        ({"cipher_suites": (TLS_1_3,), "tls_max_version": "TLS1.2"}, "names no TLS 1.2 suite"),
        ({"client_crl_file": "/none/crl"}, "--client-crl-file /none/crl cannot be read: No such file"),
    ],
)
def test_invalid_tls_settings_are_refused(rules: dict[str, Any], said: str, files: TlsFiles) -> None:
    with pytest.raises(TlsFileError, match=said):
        port(files, **rules)


def test_a_failed_handshake_is_reported_in_terms_of_the_flags(authority: trustme.CA, tmp_path: Path) -> None:
    def failure(certificate: trustme.LeafCert, context: ssl.SSLContext) -> str:
        cert, key = write_pair(certificate, tmp_path / "server")
        server = port(TlsFiles(cert, key, write_authority(authority, tmp_path / "ca.pem"), True)).layer()
        side = TlsPipe(context, "server.example")
        while server.failure is None:
            side.shake_hands()
            server.feed(side.take_output())
            server.shake_hands()
            side.feed(server.take_output())
        return describe_tls_error(server.failure)

    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    right = authority.issue_cert("server.example")
    past = datetime(2020, 1, 1, tzinfo=UTC)
    assert "our --cert-file has expired" in failure(authority.issue_cert("server.example", not_after=past), trusting)
    assert "does not trust the CA" in failure(right, ssl.create_default_context())
    assert "rejected our --cert-file" in failure(authority.issue_cert("other.example"), trusting)
    assert "sent no certificate" in failure(right, trusting)


def test_plain_http_on_a_tls_port_is_reported(files: TlsFiles) -> None:
    server = port(files).layer()
    server.feed(b"GET / HTTP/1.1\r\n\r\n")
    server.shake_hands()
    assert server.failure is not None
    assert "must start with https://" in describe_tls_error(server.failure)


def test_a_utf_16_certificate_is_refused_with_its_file_name(files: TlsFiles, tmp_path: Path) -> None:
    saved = tmp_path / "saved.pem"
    saved.write_bytes(Path(files.cert_file).read_text().encode("utf-16"))
    with pytest.raises(
        TlsFileError,
        match=f"--cert-file {saved} cannot be read as PEM: it has no certificate .* not UTF-8: save the file as UTF-8",
    ):
        port(replace(files, cert_file=saved))


def test_a_renewed_certificate_is_presented_to_the_next_client(
    authority: trustme.CA, files: TlsFiles, tmp_path: Path
) -> None:
    log = Log()
    tls = port(files, log)
    context = client(authority, authority.issue_cert("ann.example"))
    before = shake_hands(tls.layer(), context).certificate
    (tmp_path / "server.pem").write_text("half a file")
    assert shake_hands(tls.layer(), context).certificate == before
    write_pair(authority.issue_cert("server.example"), tmp_path / "server")
    assert shake_hands(tls.layer(), context).certificate != before
    assert log.events == ["client_tls_files_unreadable", "client_tls_files_reloaded"]


def test_one_port_serves_tls_and_plaintext_if_both_are_configured(tmp_path: Path, authority: trustme.CA) -> None:
    cert, key = write_pair(authority.issue_cert("127.0.0.1"), tmp_path / "server")
    server = trimaran(tmp_path / "member", "--cert-file", cert, "--key-file", key)
    server.command[server.command.index("--listen-client-urls") + 1] += f",https://{server.address}"
    context = ssl.create_default_context()
    authority.configure_trust(context)
    with running(server):
        for scheme, tls in (("http", None), ("https", context)):
            with urllib.request.urlopen(f"{scheme}://{server.address}/health", context=tls, timeout=10) as response:
                assert response.status == 200


def test_an_intermediate_ca_is_trusted_without_its_root(authority: trustme.CA, files: TlsFiles, tmp_path: Path) -> None:
    """As in Go, the server needs only the intermediate authority's certificate, without the root's."""
    intermediate = authority.create_child_ca()
    intermediate.cert_pem.write_to_path(tmp_path / "ca.pem")
    shake_hands(port(files).layer(), client(authority, intermediate.issue_cert("ann.example")))


@pytest.mark.parametrize(
    ("years", "logged"),
    [((2001, 2002), ["certificate_expired"]), ((2901, 2902), ["certificate_not_yet_valid"]), ((2001, 2902), [])],
)
def test_a_certificate_outside_its_validity_period_is_logged_before_any_connection(
    tmp_path: Path, authority: trustme.CA, years: tuple[int, int], logged: list[str]
) -> None:
    first, last = (datetime(year, 1, 1, tzinfo=UTC) for year in years)
    pair = write_pair(authority.issue_cert("server.example", not_before=first, not_after=last), tmp_path / "dated")
    clients, peers = Log(), Log()
    port(TlsFiles(*pair), clients)
    Certificates(PeerTlsFiles(*pair), listens=True, log=peers)
    assert clients.events == peers.events == logged


def test_a_suite_that_openssl_lacks_is_skipped_with_a_warning(authority: trustme.CA, files: TlsFiles) -> None:
    log = Log()
    tls = port(files, log, tls_max_version="TLS1.2", cipher_suites=(CURRENT, DROPPED))
    context = client(authority, authority.issue_cert("ann.example"))
    assert refusal(tls, context) == ""
    assert log.events == ["cipher_suites_skipped"]
    context.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
    assert "no cipher suite that --cipher-suites allows" in logged_failure(tls, context)


@pytest.mark.parametrize("suites", [(TLS_1_3,), (TLS_1_3, DROPPED)])
def test_a_list_without_a_usable_tls_1_2_suite_disables_tls_1_2(
    suites: tuple[str, ...], authority: trustme.CA, files: TlsFiles
) -> None:
    tls, context = port(files, cipher_suites=suites), client(authority, authority.issue_cert("ann.example"))
    assert refusal(tls, context) == ""
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    assert "no TLS version" in logged_failure(tls, context)


def logged_failure(tls: ClientTls, context: ssl.SSLContext) -> str:
    with pytest.raises(ssl.SSLError) as raised:
        shake_hands(tls.layer(), context)
    return describe_tls_error(raised.value)


def test_the_last_common_name_identifies_clients_and_peers(authority: trustme.CA, files: TlsFiles) -> None:
    issuer = NamesakeAuthority()
    Path(files.trusted_ca_file).write_bytes(issuer.pem)
    server = port(files, client_cert_allowed_cn=("root",)).layer()
    shake_hands(server, client(authority, issuer.issue("root", "guest")))
    assert subject_of(server.certificate) == "guest"
    assert "common name 'guest'" in server.refusal()
    for allowed, refused in (("root", True), ("guest", False)):
        peer_files = PeerTlsFiles(files.cert_file, files.key_file, files.trusted_ca_file, allowed_cn=allowed)
        assert bool(Certificates(peer_files, listens=True, log=Log()).refusal(server)) == refused


def test_the_reason_for_refusing_a_certificate_is_reported(authority: trustme.CA, files: TlsFiles) -> None:
    expired = authority.issue_cert("ann.example", not_after=datetime(2020, 1, 1, tzinfo=UTC))
    assert "certificate has expired" in logged_failure(port(files), client(authority, expired))
    stranger = trustme.CA().issue_cert("ann.example")
    assert "unable to get local issuer" in logged_failure(port(files), client(authority, stranger))


def test_two_authorities_with_one_name_are_explained(authority: trustme.CA, files: TlsFiles) -> None:
    first, second = NamesakeAuthority(), NamesakeAuthority()
    Path(files.trusted_ca_file).write_bytes(first.pem + second.pem)
    assert refusal(port(files), client(authority, first.issue("ann"))) == ""
    assert "two trusted CAs have the same name" in logged_failure(port(files), client(authority, second.issue("bob")))


@pytest.mark.parametrize(
    "usage",
    [
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE]),
        x509.KeyUsage(False, False, True, False, False, False, False, False, False),
    ],
    ids=["anyExtendedKeyUsage", "keyEncipherment"],
)
def test_key_usages_that_only_etcd_accepts_are_explained(usage: Any, authority: trustme.CA, files: TlsFiles) -> None:
    issuer = NamesakeAuthority()
    Path(files.trusted_ca_file).write_bytes(issuer.pem)
    reported = logged_failure(port(files), client(authority, issuer.issue("ann", extension=usage)))
    assert "must include clientAuth; unlike etcd" in reported


@pytest.mark.parametrize("recovery", ["chmod", "time"])
def test_a_renewed_key_that_was_unreadable_is_read_again(
    recovery: str, authority: trustme.CA, files: TlsFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unreadable(path: Path) -> bytes:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    log, now = Log(), [0.0]
    monkeypatch.setattr("trimaran_support.tls.monotonic", lambda: now[0])
    tls, context = port(files, log), client(authority, authority.issue_cert("ann.example"))
    before = shake_hands(tls.layer(), context).certificate
    write_pair(authority.issue_cert("server.example"), tmp_path / "server")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", unreadable)
        for _ in range(2):
            now[0] += 1
            assert shake_hands(tls.layer(), context).certificate == before
    if recovery == "time":
        now[0] += 1
    else:
        changed = os.stat(files.key_file).st_ctime_ns
        while os.stat(files.key_file).st_ctime_ns == changed:  # file times are coarse
            os.chmod(files.key_file, 0o600)
    assert shake_hands(tls.layer(), context).certificate != before
    assert log.events == ["client_tls_files_unreadable", "client_tls_files_reloaded"]


def test_a_mutual_handshake_ends_with_a_session_ticket(authority, files):
    side = shake_hands(port(files).layer(), client(authority, authority.issue_cert("client.example")))
    side.read()
    assert side._object.session.has_ticket


@pytest.mark.parametrize("side", ["client", "peer"])
def test_a_revocation_applies_to_a_begun_handshake_while_the_key_is_unusable(side, authority, files, tmp_path):
    write_revoked(crl := tmp_path / "crl", authority)
    peer_files = PeerTlsFiles(files.cert_file, files.key_file, trusted_ca_file=files.trusted_ca_file, crl_file=str(crl))
    peers = Certificates(peer_files, listens=True, log=Log())
    server = port(files, client_crl_file=str(crl)).layer()
    shake_hands(server, client(authority, authority.issue_cert("ann.example")))
    os.unlink(files.key_file)
    write_revoked(crl, authority, int(server.certificate["serialNumber"], 16))
    assert "revoked" in (server.refusal() if side == "client" else peers.refusal(server))


@pytest.mark.parametrize("side", ["client", "peer"])
def test_changed_authorities_apply_while_the_key_is_unusable(side, authority, files):
    peer_files = PeerTlsFiles(files.cert_file, files.key_file, trusted_ca_file=files.trusted_ca_file)
    peers, tls, other = Certificates(peer_files, listens=True, log=Log()), port(files), trustme.CA()
    accept = tls.layer if side == "client" else lambda: TlsPipe(peers.serving())
    Path(files.key_file).write_text("")
    other.cert_pem.write_to_path(files.trusted_ca_file)
    assert shake_hands(accept(), client(authority, other.issue_cert("ann.example"))).ready
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(accept(), client(authority, authority.issue_cert("ann.example")))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_refused_client_gets_no_session_to_resume(version, authority, files):
    """Resuming it would make the member drop the sessions of all other clients."""
    context = client(authority, authority.issue_cert("ann.example"))
    context.maximum_version = version
    server, side = port(files, client_cert_allowed_cn=["bob"]).layer(), TlsPipe(context, "server.example")
    while not server.ready:
        if output := server.take_output():
            side.feed(output)
        side.shake_hands()
        server.feed(side.take_output())
        server.shake_hands()
    assert server.refusal()
    server.close()
    assert server.take_output() == b""


def test_a_removed_authority_is_refused_while_the_revocation_list_is_missing(authority, files, tmp_path):
    write_revoked(crl := tmp_path / "crl", authority)
    tls = port(files, client_crl_file=str(crl))
    crl.unlink()
    Path(files.trusted_ca_file).write_bytes(NamesakeAuthority().pem)
    assert "not verified" in logged_failure(tls, client(authority, authority.issue_cert("ann.example")))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_session_cannot_be_resumed_after_its_certificate_has_expired(version, authority, files, monkeypatch):
    tls, context = port(files), client(authority, authority.issue_cert("ann.example"))
    context.maximum_version = version
    first = shake_hands(tls.layer(), context)
    first.read()
    session = first._object.session
    assert shake_hands(server := tls.layer(), context, session)._object.session_reused
    assert server.refusal() == ""

    shake_hands(server := tls.layer(), context, session)
    with monkeypatch.context() as patch:
        patch.setattr("time.time", lambda: ssl.cert_time_to_seconds(server.certificate["notAfter"]) + 1)
        assert "expired" in server.refusal()
    assert not shake_hands(tls.layer(), context, session)._object.session_reused


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_revoking_an_intermediate_ca_refuses_its_certificates_and_their_sessions(version, authority, files, tmp_path):
    intermediate = authority.create_child_ca()
    serial = x509.load_pem_x509_certificate(intermediate.cert_pem.bytes()).serial_number
    write_revoked(crl := tmp_path / "crl", intermediate, serial)  # another certificate with the same number
    tls, context = port(files, client_crl_file=str(crl)), client(authority, intermediate.issue_cert("ann.example"))
    context.maximum_version = version
    first = shake_hands(full := tls.layer(), context)
    first.read()
    assert shake_hands(resumed := tls.layer(), context, first._object.session)._object.session_reused
    peer_files = PeerTlsFiles(files.cert_file, files.key_file, files.trusted_ca_file, crl_file=str(crl))
    peers = Certificates(peer_files, listens=True, log=Log())
    assert "no longer known" in peers.refusal(resumed)
    assert (full.refusal(), resumed.refusal(), peers.refusal(full)) == ("", "", "")

    write_revoked(crl, authority, serial)
    assert all("a CA of its" in each.revocation() for each in (resumed, full))
    assert all("a CA of its" in reason for reason in (resumed.refusal(), full.refusal(), peers.refusal(full)))
    assert refusal(tls, client(authority, authority.issue_cert("bob.example"))) == ""


@pytest.mark.parametrize("spelled", [b"\x0c\x04A  B", b"\x14\x04a \xe9b"], ids=["case and spaces", "Latin-1"])
def test_a_revocation_list_applies_however_its_issuer_is_encoded(spelled, authority, files, tmp_path):
    issuer = trustme.CA(parent_cert=authority, path_length=5, organization_name="a b ")
    intermediate = issuer.create_child_ca()
    write_revoked(crl := tmp_path / "crl", issuer, intermediate._certificate.serial_number)
    before, after = crl.read_bytes().split(b"\x0c\x04a b ")
    crl.write_bytes(before + spelled + after)
    tls = port(files, client_crl_file=str(crl))
    assert "a CA of its" in refusal(tls, client(authority, intermediate.issue_cert("ann.example")))
    assert refusal(tls, client(authority, issuer.issue_cert("bob.example"))) == ""


def test_a_session_cannot_be_resumed_after_its_ca_has_expired(authority, files, monkeypatch):
    tls, context = port(files), client(authority, authority.create_child_ca().issue_cert("ann.example"))
    first = shake_hands(server := tls.layer(), context)
    first.read()
    assert server.refusal() == ""
    assert shake_hands(tls.layer(), context, first._object.session)._object.session_reused
    monkeypatch.setattr("time.time", lambda: ssl.cert_time_to_seconds(server.authorities[0]["notAfter"]) + 1)
    assert not shake_hands(tls.layer(), context, first._object.session)._object.session_reused
