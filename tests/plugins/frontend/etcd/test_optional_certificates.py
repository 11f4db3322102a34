"""`client-cert-optional`: a token replaces the certificate, and a caller with neither gets nothing."""

import http.client
import json
import ssl
from contextlib import closing
from urllib.parse import urlsplit

import pytest

import trimaran
from tests.apps.cli.composed import cli
from tests.servers import free_port, free_ports
from trimaran import errors
from trimaran.hooks.auth import AuthPlugin, Bearer
from trimaran.hooks.frontend import FrontendError
from trimaran.hooks.policy import allow
from trimaran_can_i import ignored


class Names:
    """The token of a user is the name after "I am "."""

    survives_revisions = True

    def __init__(self, _settings):
        pass

    def resolve(self, token):
        return Bearer(token.removeprefix("I am "), 0) if token.startswith("I am ") else None

    def issue(self, user, _auth_revision):
        return f"I am {user}"

    def forget(self, user=None):
        pass

    forget_all = forget


def allow_everything(_principal, _action):
    return allow()


@pytest.fixture(scope="module")
def prod(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates") / "prod"
    cli("cluster", "init", folder, "--port", free_ports(6))
    return folder


@pytest.fixture
def settings(prod, tmp_path):
    return {
        "data_dir": tmp_path,
        "listen_client_urls": f"https://127.0.0.1:{free_port()}",
        "cert_file": prod / "m1/server.crt",
        "key_file": prod / "m1/server.key",
        "trusted_ca_file": prod / "m1/ca.crt",
        "client_cert_auth": True,
        "client_cert_optional": True,
        "auth_token": AuthPlugin("names", "", open_tokens=Names),
    }


def status_of(prod, url, path, token="", *, has_certificate=False):
    context = ssl.create_default_context(cafile=prod / "client/ca.crt")
    if has_certificate:
        context.load_cert_chain(prod / "client/root.crt", prod / "client/root.key")
    body = json.dumps({"key": "aw=="}) if path.startswith("/v3/") else None
    with closing(http.client.HTTPSConnection(urlsplit(url).netloc, context=context)) as connection:
        connection.request("POST" if body else "GET", path, body, {"authorization": token} if token else {})
        return connection.getresponse().status


def connect(prod, settings, **options):
    return trimaran.connect_blocking(settings["listen_client_urls"], ca_file=prod / "client/ca.crt", **options)


def test_caller_with_neither_gets_only_the_probes_whatever_the_authorizers_allow(prod, settings):
    url, metrics_url = settings["listen_client_urls"], f"https://127.0.0.1:{free_port()}"
    with trimaran.open_node_blocking(**settings, authorization=[allow_everything], listen_metrics_urls=metrics_url):
        for at, path in ((url, "/health"), (url, "/readyz"), (url, "/console/"), (metrics_url, "/livez")):
            assert status_of(prod, at, path) == 200, path
        for at, path in ((url, "/metrics"), (url, "/debug/vars"), (metrics_url, "/metrics")):
            assert (status_of(prod, at, path, "I am a"), status_of(prod, at, path, has_certificate=True)) == (403, 200)
        for path in ("/v3/kv/put", "/v3/kv/range", "/v3/maintenance/status", "/v3/cluster/member/list"):
            statuses = [status_of(prod, url, path, token) for token in ("", "forged", "I am task:backup", "I am a")]
            assert statuses == [400, 401, 403, 200], path
        with connect(prod, settings) as anonymous:
            with pytest.raises(errors.UserEmpty), anonymous.watch("k"):
                pass
            with pytest.raises(errors.UserEmpty):
                anonymous.lease_grant(60)


@pytest.mark.anyio
async def test_open_method_of_a_plugin_needs_credentials_too(prod, settings):
    async def ask(**options):
        async with trimaran.connect(
            settings["listen_client_urls"], ca_file=prod / "client/ca.crt", **options
        ) as client:
            return await client.backend.call(ignored.PATH, b"")

    with trimaran.open_node_blocking(**settings, authorization=[allow_everything]):
        await ask(token="I am a")
        with pytest.raises(errors.UserEmpty):
            await ask()


def test_stored_roles_are_enough_only_while_auth_is_on(prod, settings):
    with (
        pytest.raises(trimaran.ConfigError, match="needs something that authorizes"),
        trimaran.open_node_blocking(**settings),
    ):
        pass
    with trimaran.open_node_blocking(**settings | {"client_cert_optional": False}) as node:
        node.auth.user_add("root", "secret")
        node.auth.user_grant_role("root", "root")
        node.auth.enable()
    with trimaran.open_node_blocking(**settings):
        with connect(prod, settings, user="root", password="secret") as root:
            root.put("k", b"v")
            root.auth.disable()
        for token in ("", "forged"):
            assert status_of(prod, settings["listen_client_urls"], "/v3/kv/range", token) != 200


@pytest.mark.parametrize(
    "other", [{"client_cert_allowed_cn": "root"}, {"client_cert_allowed_hostname": "a"}, {"client_cert_auth": False}]
)
def test_settings_that_it_would_bypass_are_refused(settings, other):
    with (
        pytest.raises((trimaran.ConfigError, FrontendError), match="client-cert-optional"),
        trimaran.open_node_blocking(**settings | other, authorization=[allow_everything]),
    ):
        pass
