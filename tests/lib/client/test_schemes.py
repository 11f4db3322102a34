"""A client with TLS options never uses plain HTTP, and a shared store's client stays with its host."""

import ssl

import pytest
from click.testing import CliRunner

import trimaran
from tests.servers import free_port
from trimaran_cli import main

with_tls_options = pytest.mark.parametrize(
    "options", [{"verify": False}, {"tls": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}], ids=["verify", "tls"]
)


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    """The plain and the secure URL of a member."""
    urls = f"http://127.0.0.1:{free_port()}", f"https://127.0.0.1:{free_port()}"
    settings = dict.fromkeys(("listen_client_urls", "advertise_client_urls"), ",".join(urls))
    with trimaran.open_node_blocking(data_dir=tmp_path_factory.mktemp("data"), auto_tls=True, **settings):
        yield urls


@with_tls_options
def test_host_and_port_mean_tls(options):
    with trimaran.connect_blocking("127.0.0.1:1", **options) as client:
        assert client.endpoints == ("https://127.0.0.1:1",)
        client.set_endpoints("127.0.0.1:2")
        assert client.endpoints == ("https://127.0.0.1:2",)


@with_tls_options
def test_http_is_refused_everywhere(urls, options):
    plain, secure = urls
    with pytest.raises(ValueError, match="has no TLS"):
        trimaran.connect_blocking([secure, plain], **options)
    with trimaran.connect_blocking(secure, **options) as client:
        with pytest.raises(ValueError, match="has no TLS"):
            client.set_endpoints(plain)
        with pytest.raises(ValueError, match="has no TLS"):
            client.maintenance.status(endpoint=plain)


def test_sync_leaves_plain_urls_out(urls):
    secure = urls[1]
    with trimaran.connect_blocking(secure.removeprefix("https://"), verify=False) as client:
        assert client.sync() == client.endpoints == (secure,)


def test_command_ignores_its_tls_options_for_a_plain_endpoint(urls):
    words = ["--endpoints", ",".join(urls), "--insecure-skip-tls-verify", "endpoint", "health"]
    assert CliRunner().invoke(main, words).output.count("is healthy") == 2


@pytest.mark.posix
def test_shared_store_stays_with_its_host(tmp_path, urls):
    with pytest.raises(ValueError, match="stays with its host"):
        trimaran.open_store_blocking(tmp_path, client_options={"auto_sync_interval_s": 1})
    with trimaran.open_store_blocking(tmp_path, client_options={"verify": False}) as store:
        for move in (store.sync, lambda: store.set_endpoints(urls[1])):
            with pytest.raises(RuntimeError, match="stays with its host"):
                move()
