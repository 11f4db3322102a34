"""docs/examples/replicas_alone.py runs while every package but the kernel and its chosen plugins is blocked."""

import subprocess
import sys

import pytest
import trio

from tests.build import PACKAGES, REPOSITORY
from tests.servers import free_ports
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import QuietLog
from trimaran.runtime.access.policy import Policies
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.runtime.replica import open_replica, opened_stores

#: Tokens and passwords have default plugins, and the transport uses a library.
NEEDED = "memory raft tcp certificate rbac simple argon2 support"
RUN = """
import runpy, sys
_, example, port, *blocked = sys.argv
sys.modules.update(dict.fromkeys(blocked))  # None makes an import fail
sys.argv = [example, port]
runpy.run_path(example)
"""


def test_three_replicas_check_access_and_replicate_without_any_other_package(tmp_path):
    blocked = PACKAGES.keys() - {"trimaran", *(f"trimaran_{name}" for name in NEEDED.split())}
    assert {"trimaran_server", "trimaran_client", "trimaran_etcd", "trimaran_sqlite"} < blocked
    command = [sys.executable, "-c", RUN, REPOSITORY / "docs/examples/replicas_alone.py", str(free_ports(3)), *blocked]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["root: OK", "eve: etcdserver: permission denied", "b'hello'"]
    assert done.stdout in (REPOSITORY / "docs/design.md").read_text()


@pytest.mark.parametrize(
    ("name", "value"),
    [("admission", ["limits"]), ("observers", ["audit"]), ("tasks", ["backup"]), ("order", "postgresql")],
)
def test_setting_that_needs_the_server_is_refused(name, value):
    async def run():
        config, plugins, log = NodeConfig(storage="memory", **{name: value}), Plugins(), QuietLog()
        async with (
            Policies(log).opened(config, plugins) as policies,
            opened_stores(config, plugins, log) as stores,
            open_replica(config, plugins, stores, policies),
        ):
            pass

    with pytest.raises(ConfigError, match=f"its setting of {name}: open a node"):
        trio.run(run)
