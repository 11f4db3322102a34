"""A client profile as the location of a store."""

import shutil
import threading
from pathlib import Path

import pytest

from tests import servers
from tests.apps.cli.composed import cli, read_until, started
from tests.lib.client.proxy import Proxy
from tests.servers import free_ports
from trimaran import ConfigError, errors, open_store, open_store_blocking
from trimaran_cli.deployment.contents import profile
from trimaran_host.shared import profile_client
from trimaran_host.shared.plan import make_plan
from trimaran_host.shared.profile import read_profile

ENDPOINTS = ["https://db1:2379", "https://[::1]:2379"]
FILES = {"ca_file": "ca.crt", "cert_file": "shop.crt", "key_file": "shop.key"}
HARMLESS = """
export ETCDCTL_API=3  # don't set ETCDCTL_USER
export ETCDCTL_USER=
export ETCDCTL_CERT ETCDCTL_KEY
alias t='trimaran --endpoints "$ETCDCTL_ENDPOINTS"'
show() {
  echo "using ${ETCDCTL_ENDPOINTS} # if set"; find . -name done
}
"""


@pytest.fixture
def env(tmp_path, monkeypatch):
    """The file of a profile that was copied to `my shop`."""
    monkeypatch.chdir(tmp_path)
    (folder := tmp_path / "my shop").mkdir()
    for name in FILES.values():
        (folder / name).touch()
    (folder / "env").write_text(profile(Path("/elsewhere"), "shop", ENDPOINTS))
    return folder / "env"


@pytest.mark.parametrize(
    "saved",
    [
        str.encode,
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.replace("export ", "  ").replace("$trimaran_profile/", "${trimaran_profile}/").encode(),
        lambda text: text.replace("https://", " ").replace('ca.crt"', 'ca.crt"  # ours').encode(),
        lambda text: f"export ETCDCTL_ENDPOINTS=old\n{text}# export ETCDCTL_ENDPOINTS=later\ntouch was-run\n".encode(),
        lambda text: (HARMLESS + text + HARMLESS).encode(),
    ],
    ids=["unchanged", "from Windows", "without export", "without schemes", "with other lines", "with harmless lines"],
)
def test_copied_profile_is_parsed_and_never_run(env, saved):
    env.write_bytes(saved(env.read_text()))
    assert read_profile("profile://my shop") == (
        f"profile://{env.parent}",
        ENDPOINTS,
        {key: str(env.parent / name) for key, name in FILES.items()},
    )
    assert not Path("was-run").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("export ETCDCTL_ENDPOINTS=$(cat hosts)", "must have a plain value"),
        ("export ETCDCTL_KEY=$HOME/key", "must have a plain value"),
        ("export ETCDCTL_KEY='unclosed", "must have a plain value"),
        ("export ETCDCTL_KEY=/missing.key", "names /missing.key, which is missing"),
        ("export ETCDCTL_ENDPOINTS=", "does not set ETCDCTL_ENDPOINTS"),
        ("unset ETCDCTL_ENDPOINTS", "does not set ETCDCTL_ENDPOINTS"),
        ("export ETCDCTL_USER=root:secret", "env:12: .*ETCDCTL_USER would apply only in a shell"),
        ("read -s ETCDCTL_PASSWORD", "env:12: .*ETCDCTL_PASSWORD"),
        ("export A=1 ETCDCTL_ENDPOINTS=other", "env:12: .*on a line of its own"),
        ("ETCDCTL_ENDPOINTS+=,other", "env:12: .*on a line of its own"),
        (': "${ETCDCTL_CERT:=other}"', "env:12: .*on a line of its own"),
        ("test -f x && unset ETCDCTL_CERT", "env:12: .*on a line of its own"),
        ("if false; then\nexport ETCDCTL_ENDPOINTS=other\nfi", "env:13: .*cannot skip it"),
        ("staging() {\nexport ETCDCTL_ENDPOINTS=other\n}", "env:13: .*cannot skip it"),
        ("false &&\nexport ETCDCTL_ENDPOINTS=other", "env:13: .*cannot skip it"),
        ("true && return\nexport ETCDCTL_ENDPOINTS=other", "env:13: .*cannot skip it"),
        ("cat <<END\nexport ETCDCTL_ENDPOINTS=other\nEND", "env:13: .*cannot skip it"),
        ("test -f local && . ./local", "env:12: .*other settings"),
        ("trimaran_profile=/other", "env:12: .*its own folder"),
    ],
)
def test_mistake_in_a_profile_is_named(env, line, message):
    env.write_text(env.read_text() + line)
    with pytest.raises(ConfigError, match=message) as refused:
        open_store("profile://my shop")
    assert "root:secret" not in str(refused.value)


@pytest.mark.parametrize(
    ("location", "settings", "message"),
    [
        ("profile://empty mount", {}, "cannot read the client profile"),
        ("profile://", {}, "it is empty"),
        ("profile://my shop/env", {}, "remove /env"),
        (Path("app") / "profile://my shop", {}, "pass the URL alone"),
        ("my shop/env", {}, "pass profile://my shop"),
        ("profile://my shop", {"backup_url": "backup"}, "backup_url cannot apply to a remote cluster"),
        ("postgresql://shop:secret@db/shop", {}, "pass a file such as member.toml"),
    ],
)
def test_wrong_location_is_refused_and_creates_nothing(env, tmp_path, location, settings, message):
    with pytest.raises(ConfigError, match=message) as refused:
        open_store_blocking(location, **settings)
    assert ("secret" in str(refused.value), list(tmp_path.iterdir())) == (False, [env.parent])


@pytest.mark.usefixtures("env")
def test_folder_without_the_scheme_is_refused():
    with pytest.raises(ConfigError, match="pass profile://my shop"):
        make_plan("my shop", {})


@pytest.mark.long
@pytest.mark.cluster
def test_copied_profile_connects_as_its_user(tmp_path):
    cli("cluster", "init", tmp_path / "prod", "--port", free_ports(6))
    cli("cluster", "add-user", tmp_path / "prod", "shop", "--prefix", "shop/")
    shutil.move(tmp_path / "prod/users/shop", tmp_path / "secret")
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        with open_store_blocking(f"profile://{tmp_path}/secret", client_options={"ca_file": None}) as store:
            assert store.increment("shop/orders") == 1
            with pytest.raises(errors.PermissionDenied):
                store.put("other", b"")


@pytest.mark.parametrize("has_own_endpoints", [False, True])
def test_client_reads_its_profile_again_if_no_endpoint_responds(tmp_path, monkeypatch, has_own_endpoints):
    def list_endpoint(url):
        (tmp_path / "env").write_text(f"export ETCDCTL_ENDPOINTS={url}\n")

    def read_and_note(location):
        try:
            return read_profile(location)
        finally:
            was_read.set()

    was_read = threading.Event()
    monkeypatch.setattr(profile_client, "READ_AGAIN_S", 0.01)
    monkeypatch.setattr(profile_client, "read_profile", read_and_note)
    monkeypatch.chdir(tmp_path)
    with (
        servers.running(servers.trimaran(tmp_path / "member")) as server,
        Proxy(int(server.url.rpartition(":")[2])) as proxy,
    ):
        list_endpoint(proxy.url)
        with open_store_blocking(
            "profile://.", client_options={"dial_timeout_s": 1 if has_own_endpoints else 60}
        ) as store:
            monkeypatch.chdir("/")
            store.put("k", b"v")
            if has_own_endpoints:
                store.set_endpoints(proxy.url)
                list_endpoint(server.url)
                proxy.cut()
                with pytest.raises(errors.ApiError):
                    store.get("k")
                assert store.endpoints == (proxy.url,)
                return
            list_endpoint("")
            was_read.clear()
            proxy.cut()
            assert was_read.wait(60)
            assert store.endpoints == (proxy.url,)
            list_endpoint(server.url)
            assert store.get("k").value == b"v"
            assert store.endpoints == (server.url,)
