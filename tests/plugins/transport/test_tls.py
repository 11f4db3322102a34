"""tls://: which certificates are accepted, the text of each refusal, and files that change while a member runs."""

from __future__ import annotations

import dataclasses
import datetime
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from tests.plugins.transport.certificates import member_files, write_authority, write_pair
from tests.plugins.transport.links import Setup, configured, refused, run, serving
from trimaran.hooks.transport import KnownPeer, Link, LinkError, PeerTlsFiles, Transport, TransportError
from trimaran_support.certificate_names import names_of
from trimaran_tcp.tls import open_tls

AUTHORITY, STRANGER = trustme.CA(), trustme.CA()
LISTEN = ["tls://127.0.0.1:0"]
HERE = [KnownPeer(1, "tls://127.0.0.1:2380"), KnownPeer(2, "https://two.example.org:2380")]


def listening(
    folder: Path, files: PeerTlsFiles | None = None, known: Sequence[KnownPeer] = HERE
) -> tuple[Transport, Setup]:
    files = files or member_files(folder / "listening", AUTHORITY, "127.0.0.1", "localhost")
    member = configured(folder, LISTEN, lambda: known, files)
    return open_tls(member.options), member


def dialing(folder: Path, files: PeerTlsFiles | None = None) -> Transport:
    files = files or member_files(folder / "dialing", AUTHORITY, "two.example.org", "127.0.0.1")
    return open_tls(configured(folder, (), lambda: HERE, files).options)


async def link_of(files: PeerTlsFiles, folder: Path, known: Sequence[KnownPeer] = HERE) -> Link:
    """Connect as a member with these files, which must be accepted; return the accepting side's link."""
    server, member = listening(folder, known=known)
    async with serving(server) as links:
        dialed = await dialing(folder, files).dial(server.urls[0], b"hello")
        assert member.refusals == []
        accepted = await links.receive()
        await dialed.aclose()
    return accepted


async def refusal_of(files: PeerTlsFiles, folder: Path, listens: PeerTlsFiles | None = None) -> tuple[str, str]:
    """The error at the dialing side, and the accepting side's log entry."""
    server, member = listening(folder, listens)
    async with serving(server):
        reported = await refused(dialing(folder, files), server.urls[0])
        while not member.refusals:
            await trio.sleep(0.01)
    return reported, member.refusals[0]


# --- which member a certificate proves


def test_a_certificate_proves_the_members_whose_hosts_it_names(tmp_path: Path) -> None:
    async def test() -> None:
        for number, (names, proved) in enumerate(
            [
                (("two.example.org", "127.0.0.1"), frozenset({1, 2})),
                (("127.0.0.1",), frozenset({1})),
                (("*.example.org",), frozenset({2})),
                (("TWO.example.ORG",), frozenset({2})),
            ]
        ):
            folder = tmp_path / str(number)
            link = await link_of(member_files(folder, AUTHORITY, *names), folder)
            assert link.proved == proved, names

    run(test)


def test_the_dialing_side_also_identifies_its_peer(tmp_path: Path) -> None:
    async def test() -> None:
        server, _ = listening(tmp_path)
        async with serving(server):
            link = await dialing(tmp_path).dial(server.urls[0], b"hello")
            assert link.proved == frozenset({1})
            await link.aclose()

    run(test)


def test_a_joiner_whose_address_matches_its_certificate_is_accepted_without_an_identity(tmp_path: Path) -> None:
    """etcd's rule: the certificate contains the client's address, or a name that resolves to it."""

    async def test() -> None:
        elsewhere = [KnownPeer(1, "tls://10.0.0.1:2380")]
        for name in ("127.0.0.1", "localhost"):
            link = await link_of(member_files(tmp_path / name, AUTHORITY, name), tmp_path / name, elsewhere)
            assert link.proved == frozenset()

    run(test)


def test_a_certificate_that_matches_no_member_and_no_address_is_refused(tmp_path: Path) -> None:
    async def test() -> None:
        reported, logged = await refusal_of(member_files(tmp_path, AUTHORITY, "no-such-host.invalid"), tmp_path)
        assert reported.endswith("its log may say why")
        assert "its certificate is for no-such-host.invalid; none of these is the host of a known member" in logged

    run(test)


def test_no_identity_is_proved_if_no_certificate_is_required(tmp_path: Path) -> None:
    async def test() -> None:
        pair = member_files(tmp_path / "listening", AUTHORITY, "127.0.0.1")
        open_to_all = PeerTlsFiles(pair.cert_file, pair.key_file)
        server, _ = listening(tmp_path, open_to_all)
        async with serving(server) as links:
            link = await dialing(tmp_path).dial(server.urls[0], b"hello")
            assert (await links.receive()).proved is None
            await link.aclose()

    run(test)


def test_a_trusted_ca_alone_requires_certificates_as_in_etcd(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path / "listening", AUTHORITY, "127.0.0.1")
        nobody = PeerTlsFiles(trusted_ca_file=files.trusted_ca_file)
        reported, _ = await refusal_of(nobody, tmp_path, dataclasses.replace(files, client_cert_auth=False))
        assert "it requires a certificate" in reported

    run(test)


def test_names_are_matched_by_certificate_rules() -> None:
    names = names_of(
        {
            "subject": ((("organizationName", "o"),), (("commonName", "cn.example.org"),)),
            "subjectAltName": (
                ("DNS", "*.Example.org"),
                ("DNS", "one"),
                ("IP Address", "10.0.0.1"),
                ("IP Address", "0:0:0:0:0:0:0:1\n"),
                ("email", "x@example.org"),
            ),
        }
    )
    assert names.common_name == "cn.example.org"
    for host in ("a.example.org", "A.EXAMPLE.org.", "one", "10.0.0.1", "::1", "::ffff:10.0.0.1"):
        assert names.cover(host), host
    for host in (
        "example.org",
        "a.b.example.org",
        "cn.example",
        "org",
        "",
        "10.0.0.2",
        "x@example.org",
        "*.org",
        "two",
    ):
        assert not names.cover(host), host
    assert names.members([KnownPeer(3, "nacl://x"), KnownPeer(4, "nonsense"), KnownPeer(5, "https://[::1]:1")]) == {5}


# --- refusals and their texts


def test_a_dialer_that_does_not_trust_the_ca_names_the_file(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path / "dialing", STRANGER, "127.0.0.1")
        reported, _ = await refusal_of(files, tmp_path)
        assert f"its certificate was not verified by {files.trusted_ca_file}" in reported

    run(test)


def test_a_certificate_from_another_ca_is_refused_and_its_owner_gets_the_reason(tmp_path: Path) -> None:
    async def test() -> None:
        ours, theirs = (
            member_files(tmp_path / name, by, "127.0.0.1") for name, by in (("a", AUTHORITY), ("b", STRANGER))
        )
        reported, logged = await refusal_of(dataclasses.replace(theirs, trusted_ca_file=ours.trusted_ca_file), tmp_path)
        assert "does not trust the CA that signed our --peer-cert-file" in reported
        assert "its certificate was not verified by" in logged

    run(test)


def test_a_member_without_a_certificate_learns_that_one_is_required(tmp_path: Path) -> None:
    async def test() -> None:
        trusted = write_authority(AUTHORITY, tmp_path / "ca.pem")
        reported, logged = await refusal_of(PeerTlsFiles(trusted_ca_file=trusted), tmp_path)
        assert "it requires a certificate, but none was sent: set --peer-cert-file" in reported
        assert "it sent no certificate" in logged

    run(test)


def test_a_certificate_for_another_host_is_not_dialed(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path, AUTHORITY, "two.example.org")
        reported, _ = await refusal_of(member_files(tmp_path / "d", AUTHORITY, "127.0.0.1"), tmp_path, files)
        assert "its certificate is not for '127.0.0.1'" in reported

    run(test)


def test_a_common_name_is_not_a_host_name(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path, AUTHORITY, "elsewhere.example.org", common_name="localhost")
        server, _ = listening(tmp_path, files)
        async with serving(server):
            url = server.urls[0].replace("127.0.0.1", "localhost")
            assert "its certificate is not for 'localhost'" in await refused(dialing(tmp_path), url)

    run(test)


def test_an_expired_certificate_is_refused(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path / "dialing", AUTHORITY, "127.0.0.1")
        past = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=1)
        pem, key = write_pair(AUTHORITY.issue_cert("127.0.0.1", not_after=past), tmp_path / "expired")
        reported, logged = await refusal_of(dataclasses.replace(files, cert_file=pem, key_file=key), tmp_path)
        assert "our --peer-cert-file has expired" in reported
        assert "expired" in logged

    run(test)


def _narrowed(files: PeerTlsFiles, change: dict[str, Any]) -> PeerTlsFiles:
    return dataclasses.replace(files, **change)


def test_allowed_names_restrict_which_peers_are_accepted(tmp_path: Path) -> None:
    async def test() -> None:
        ours = member_files(tmp_path / "l", AUTHORITY, "127.0.0.1", "db.example.org", common_name="etcd")
        for number, (change, names, common_name, reason) in enumerate(
            [
                ({"allowed_cn": "etcd"}, ["127.0.0.1"], "etcd", ""),
                (
                    {"allowed_cn": "etcd"},
                    ["127.0.0.1"],
                    "web",
                    "common name 'web', but --peer-cert-allowed-cn is 'etcd'",
                ),
                ({"allowed_cn": " ,"}, ["127.0.0.1"], "etcd", "--peer-cert-allowed-cn is ''"),
                ({"allowed_hostname": "db.example.org"}, ["127.0.0.1", "*.example.org"], None, ""),
                ({"allowed_hostname": "db.example.org"}, ["127.0.0.1"], None, "--peer-cert-allowed-hostname is 'db."),
            ]
        ):
            server, member = listening(tmp_path, _narrowed(ours, change))
            client = member_files(tmp_path / str(number), AUTHORITY, *names, common_name=common_name)
            async with serving(server):
                if reason:
                    await refused(dialing(tmp_path, client), server.urls[0])
                    assert reason in member.refusals[0]
                else:
                    await (await dialing(tmp_path, client).dial(server.urls[0], b"hello")).aclose()
            # The listening side's certificate is checked for the same names.
            server, _ = listening(tmp_path)
            async with serving(server):
                assert "--peer-cert-allowed" in await refused(
                    dialing(tmp_path, _narrowed(client, change)), server.urls[0]
                )

    run(test)


def _revoke(authority: trustme.CA, certificates: Sequence[str], path: Path) -> str:
    """A revocation list of the authority; trustme cannot create one."""
    key = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    issuer = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    now = datetime.datetime.now(datetime.UTC)
    later = now + datetime.timedelta(days=1)
    revoked = x509.CertificateRevocationListBuilder(issuer.subject, now - datetime.timedelta(hours=1), later)
    for each in certificates:
        serial = x509.load_pem_x509_certificate(Path(each).read_bytes()).serial_number
        revoked = revoked.add_revoked_certificate(
            x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
        )
    signed = revoked.sign(key, hashes.SHA256())  # type: ignore[arg-type] # trustme's keys are elliptic
    path.write_bytes(signed.public_bytes(serialization.Encoding.PEM))
    return str(path)


def test_a_certificate_is_refused_from_the_moment_it_is_revoked(tmp_path: Path) -> None:
    async def test() -> None:
        ours, theirs = (member_files(tmp_path / name, AUTHORITY, "127.0.0.1") for name in ("l", "d"))
        crl = _revoke(AUTHORITY, [], tmp_path / "crl.pem")
        server, member = listening(tmp_path, dataclasses.replace(ours, crl_file=crl))
        dialer = dialing(tmp_path, theirs)
        async with serving(server):
            await (await dialer.dial(server.urls[0], b"hello")).aclose()
            _revoke(AUTHORITY, [theirs.cert_file], Path(crl))
            assert "its log may say why" in await refused(dialer, server.urls[0])
            assert "revoked by --peer-crl-file" in member.refusals[0]

    run(test)


@pytest.mark.parametrize("side", ["accepting", "dialing"])
def test_idle_links_of_a_revoked_member_are_closed(side: str, tmp_path: Path) -> None:
    async def test() -> None:
        crl = _revoke(AUTHORITY, [], tmp_path / "crl.pem")
        files = {
            name: dataclasses.replace(member_files(tmp_path / name, AUTHORITY, "127.0.0.1"), crl_file=crl)
            for name in ("accepting", "dialing")
        }
        (server, _), dialer = listening(tmp_path, files["accepting"]), dialing(tmp_path, files["dialing"])
        async with serving(server) as links, serving(dialer):
            ends = await dialer.dial(server.urls[0], b"hello"), await links.receive()
            _revoke(AUTHORITY, [files[side].cert_file], Path(crl))
            for end in ends:
                with pytest.raises(LinkError):
                    await end.receive()
                await end.aclose()

    run(test)


def test_neither_side_accepts_less_than_tls_1_3(tmp_path: Path) -> None:
    async def test() -> None:
        server, member = listening(tmp_path)
        async with serving(server):
            context = ssl.create_default_context(cafile=str(tmp_path / "listening" / "ca.pem"))
            context.maximum_version = ssl.TLSVersion.TLSv1_2
            port = int(server.urls[0].rpartition(":")[2])
            stream = await trio.open_ssl_over_tcp_stream("127.0.0.1", port, ssl_context=context)
            with pytest.raises(trio.BrokenResourceError):
                await stream.do_handshake()
            await trio.aclose_forcefully(stream)
            while not member.refusals:
                await trio.sleep(0.01)
            assert "does not offer TLS 1.3" in member.refusals[0]

    run(test)


def test_plain_http_on_a_tls_port_is_reported(tmp_path: Path) -> None:
    async def test() -> None:
        server, member = listening(tmp_path)
        async with serving(server):
            stream = await trio.open_tcp_stream("127.0.0.1", int(server.urls[0].rpartition(":")[2]))
            async with stream:
                await stream.send_all(b"GET /version HTTP/1.1\r\n\r\n")
                while not member.refusals:
                    await trio.sleep(0.01)
        assert "plain HTTP, not TLS" in member.refusals[0]

    run(test)


def test_a_tls_link_that_ends_without_close_notify_is_truncated(tmp_path: Path) -> None:
    """If a link ends between two messages, only close_notify shows that no attacker cut it."""

    async def test() -> None:
        server, _ = listening(tmp_path)
        async with serving(server) as links:
            dialed = await dialing(tmp_path).dial(server.urls[0], b"hello")
            accepted = await links.receive()
            await dialed.send([b"whole"])
            assert await accepted.receive() == [b"whole"]
            secure = dialed._stream  # type: ignore[attr-defined] # the end that no code of ours makes
            await secure.carrier.aclose()
            with pytest.raises(LinkError, match="the link broke"):
                await accepted.receive()

    run(test)


# --- files


def test_new_connections_use_a_rotated_certificate_and_old_links_stay_open(tmp_path: Path) -> None:
    async def test() -> None:
        files = member_files(tmp_path / "listening", AUTHORITY, "127.0.0.1")
        server, member = listening(tmp_path, files)
        dialer = dialing(tmp_path)
        async with serving(server) as links:
            before = await dialer.dial(server.urls[0], b"before")
            accepted = await links.receive()
            # The certificate changes first, then its key: until then the old pair stays in use.
            renewed = AUTHORITY.issue_cert("127.0.0.1")
            renewed.cert_chain_pems[0].write_to_path(files.cert_file)
            between = await dialer.dial(server.urls[0], b"between")
            renewed.private_key_pem.write_to_path(files.key_file)
            after = await dialer.dial(server.urls[0], b"after")
            serials = [_serial(link) for link in (before, between, after)]
            expected = x509.load_pem_x509_certificate(renewed.cert_chain_pems[0].bytes()).serial_number
            assert serials[0] == serials[1] != serials[2] == expected
            await before.send([b"still"])
            assert await accepted.receive() == [b"still"]
            for link in (before, between, after):
                await link.aclose()
        events = [event for event, _ in member.log.lines]
        assert events == ["peer_tls_files_unreadable", "peer_tls_files_reloaded"]

    run(test)


def _serial(link: Link) -> int:
    return int(link._stream.certificate["serialNumber"], 16)  # type: ignore[attr-defined]


def test_unusable_files_are_reported(tmp_path: Path) -> None:
    good = member_files(tmp_path / "good", AUTHORITY, "127.0.0.1")
    other = member_files(tmp_path / "other", AUTHORITY, "127.0.0.1")
    nonsense = tmp_path / "nonsense.pem"
    nonsense.write_text("nothing of use")
    encrypted = tmp_path / "encrypted.key"
    key = serialization.load_pem_private_key(Path(good.key_file).read_bytes(), None)
    encrypted.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    for change, words in (
        ({"cert_file": "/none.pem"}, "--peer-cert-file /none.pem cannot be read: No such file"),
        ({"cert_file": str(nonsense)}, f"--peer-cert-file {nonsense}"),
        ({"key_file": other.key_file}, "KEY_VALUES_MISMATCH"),
        ({"key_file": str(encrypted)}, f"--peer-key-file {encrypted} is encrypted"),
        ({"key_file": ""}, "must be set together"),
        ({"cert_file": "", "key_file": ""}, "need --peer-cert-file and --peer-key-file"),
        ({"trusted_ca_file": str(nonsense)}, f"--peer-trusted-ca-file {nonsense} cannot be read as PEM"),
        ({"trusted_ca_file": ""}, "needs --peer-trusted-ca-file"),
        ({"trusted_ca_file": "", "client_cert_auth": False, "allowed_cn": "x"}, "but it is not set"),
        ({"crl_file": str(nonsense)}, f"--peer-crl-file {nonsense} cannot be read as PEM"),
        ({"allowed_cn": "a", "allowed_hostname": "b"}, "are mutually exclusive"),
    ):
        files = dataclasses.replace(good, **change)
        with pytest.raises(TransportError) as error:
            open_tls(configured(tmp_path, LISTEN, tuple, files).options)
        assert words in str(error.value), change
        assert "PRIVATE" not in str(error.value)


def test_no_error_reveals_the_contents_of_a_key_file(tmp_path: Path) -> None:
    files = member_files(tmp_path, AUTHORITY, "127.0.0.1")
    secret = "SECRETSECRETSECRET"
    Path(files.key_file).write_text(f"-----BEGIN PRIVATE KEY-----\n{secret}\n-----END PRIVATE KEY-----\n")
    os.chmod(files.key_file, 0o600)
    with pytest.raises(TransportError) as error:
        open_tls(configured(tmp_path, LISTEN, tuple, files).options)
    assert secret not in str(error.value)
