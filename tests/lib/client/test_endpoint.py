"""URLs of endpoints: the forms that etcd's Go client accepts, and the errors for others."""

from __future__ import annotations

import pytest

from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint


@pytest.mark.parametrize(
    ("text", "endpoint"),
    [
        ("127.0.0.1:4001", ServerEndpoint("http://127.0.0.1:4001", False, "127.0.0.1", 4001, "", "127.0.0.1:4001")),
        ("etcd", ServerEndpoint("http://etcd:2379", False, "etcd", 2379, "", "etcd:2379")),
        ("http://etcd", ServerEndpoint("http://etcd:2379", False, "etcd", 2379, "", "etcd:2379")),
        ("https://etcd:1/", ServerEndpoint("https://etcd:1", True, "etcd", 1, "", "etcd:1")),
        ("HTTPS://etcd", ServerEndpoint("https://etcd:2379", True, "etcd", 2379, "", "etcd:2379")),
        ("[::1]:99", ServerEndpoint("http://[::1]:99", False, "::1", 99, "", "[::1]:99")),
        ("https://[fe80::1]", ServerEndpoint("https://[fe80::1]:2379", True, "fe80::1", 2379, "", "[fe80::1]:2379")),
        ("http://ü.de", ServerEndpoint("http://xn--tda.de:2379", False, "xn--tda.de", 2379, "", "xn--tda.de:2379")),
        ("unix:///run/etcd.sock", ServerEndpoint("unix:///run/etcd.sock", False, "etcd.sock", 0, "/run/etcd.sock", "localhost")),
        ("unixs:///run/host:m0", ServerEndpoint("unixs:///run/host:m0", True, "host", 0, "/run/host:m0", "localhost")),
        ("unix://local:m0", ServerEndpoint("unix://local:m0", False, "local", 0, "local:m0", "localhost")),
        ("unix:local", ServerEndpoint("unix://local", False, "local", 0, "local", "localhost")),
        ("unixs://:m0", ServerEndpoint("unixs://:m0", True, "localhost", 0, ":m0", "localhost")),
    ],
)  # fmt: skip
def test_endpoint_is_parsed(text: str, endpoint: ServerEndpoint) -> None:
    assert parse_endpoint(text) == endpoint
    assert parse_endpoint(endpoint.url) == endpoint  # the URL that is shown gives the same endpoint


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "contains no host"),
        (":2379", "contains no host"),
        ("http://", "contains no host"),
        ("http://etcd:0", "port 0"),
        ("http://etcd:99999", "out of range"),
        ("http://etcd:port", "could not be cast|Port"),
        ("http://etcd/path", "only a host and a port"),
        ("http://etcd?x=1", "only a host and a port"),
        ("http://[::1", "Invalid IPv6"),
        ("ftp://etcd", "the unsupported scheme 'ftp'"),
        ("unix://", "contains no socket"),
        ("unix:///", "contains no socket"),
        ("etcd:23 79", "space or control"),
        ("etcd:2379\n", "space or control"),
        ("http://" + "ü" * 70 + ".example", "is not a valid name"),
    ],
)
def test_invalid_endpoint_is_reported(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words) as caught:
        parse_endpoint(text)
    assert repr(text) in str(caught.value)


def test_password_in_an_endpoint_is_not_echoed() -> None:
    with pytest.raises(ValueError, match="must not contain a user") as caught:
        parse_endpoint("http://root:secret@etcd:2379")
    assert "secret" not in str(caught.value)
