"""A product with its own backend, check, task and API keys goes from a directory to a cluster, with one file."""

import hashlib
import re
import shutil
from contextlib import ExitStack

import pytest

import trimaran
from tests.apps.cli.composed import DOCTOR, HEALTHY, as_root, read_until, shell, started
from tests.build import REPOSITORY
from tests.lib.settings.sources import documented, write
from tests.plugins.order.server import one_postgres
from tests.servers import free_ports
from tests.system.cluster.harness import wait_for
from tests.system.drills.world import steps
from trimaran import errors
from trimaran_host.shared.profile import read_profile

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
KEY = "a-long-key-for-alice"
IMAGES = """
from dataclasses import dataclass
from pathlib import Path
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import AdmissionPlugin
@dataclass
class Options:
    allowed_file: str
def open_check(context):
    known = Path(context.options.allowed_file).read_bytes().split()
    def check(request):
        if any(put.key.startswith(b"fleet/jobs/") and put.value not in known for put in request.puts):
            return "unknown image"
    return check
@hookimpl
def trimaran_admission():
    return AdmissionPlugin("images", "only known images", open_check, options_type=Options)
"""
POLICY = """
[roles.fleet]
users = ["task:reconciler", "alice"]
embedded = true
allow = [{ prefix = "fleet/", access = "readwrite" }]
"""


def write_product(folder):
    """The files of docs/compose.md and docs/plugins/auth.md, joined."""

    def parts(page):
        blocks = re.findall(r"```toml\n(.*?)```", (REPOSITORY / "docs" / page).read_text(), re.DOTALL)
        return next(each for each in blocks if "[plugins." in each).split("\n\n")

    (settings, tables), (key_settings, hashes) = parts("compose.md"), parts("plugins/auth.md")
    hashes = hashes.replace("HASH", hashlib.sha256(KEY.encode()).hexdigest())
    write(folder / "product.toml", "\n".join([settings, key_settings, tables, hashes]))
    write(folder / "simple.py", documented("storage.md"))
    write(folder / "reconciler.py", documented("tasks.md", 1))
    write(folder / "apikeys.py", documented("auth.md"))
    write(folder / "images.py", IMAGES)
    write(folder / "images.txt", "nginx\n")
    write(folder / "policy.toml", POLICY)


def run_job(store, name):
    with pytest.raises(errors.ApiError, match="unknown image"):
        store.put(f"fleet/jobs/{name}", b"other")
    store.put(f"fleet/jobs/{name}", b"nginx")
    wait_for("the assignment", lambda: store.get(f"fleet/assigned/{name}"))


@pytest.mark.parametrize("order", ["raft", "postgresql"])
def test_product_moves_from_a_directory_to_a_cluster_with_one_file(tmp_path, order):
    product, prod, port = tmp_path / "product", tmp_path / "prod", free_ports(8)
    write_product(product)
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", config_file=product / "product.toml") as store:
        run_job(store, "first")

    with ExitStack() as stack:
        flags = "--tiebreaker m3"
        if order == "postgresql":
            flags = f"--order postgresql --order-option dsn='{stack.enter_context(one_postgres()).dsn()}'"
        [commands] = steps("docs/plugins/auth.md", "keys")
        created = shell(
            product,
            commands.replace(" prod ", " ../prod ").replace(
                "--config", f"--port {port} --from ../data {flags} --config"
            ),
        )
        assert "Not carried over" not in created
        shutil.rmtree(product)
        read_until(stack.enter_context(started(prod)))
        shell(tmp_path, "trimaran cluster replace-member prod m3 m4")

        for number in (0, 1, 3):
            url = f"https://127.0.0.1:{port + 2 * number}"
            with trimaran.open_store_blocking(
                url, client_options={"token": KEY, "ca_file": prod / "client/ca.crt"}
            ) as alice:
                assert alice.get("fleet/assigned/first")
                run_job(alice, f"through-m{number + 1}")
                with pytest.raises(errors.PermissionDenied):
                    alice.get("other")
            assert f"through-m{number + 1}" in (prod / f"m{number + 1}/audit.log").read_text()
        assert len(read_profile(f"profile://{prod}/users/alice").endpoints) == (2 if order == "raft" else 3)
        wait_for("a healthy cluster", lambda: as_root(prod, f"{DOCTOR} || true").startswith(HEALTHY), 90)
    assert not [path for path in prod.glob("m?/member.log") if "without proof" in path.read_text()]
