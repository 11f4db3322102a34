"""A forked child has none of a member's connections to PostgreSQL."""

import subprocess
import sys

import pytest

from tests.plugins.order.server import one_postgres

PROGRAM = """
import os, sys, trimaran

def connections():
    port = f":{int(sys.argv[2]):04X}"
    inodes = {f"socket:[{row[9]}]" for row in map(str.split, open("/proc/net/tcp")) if row[2].endswith(port)}
    return sum(os.path.realpath(each).rpartition("/")[2] in inodes for each in os.scandir("/proc/self/fd"))

with trimaran.open_node_blocking(order="postgresql", order_option={"dsn": sys.argv[1]}) as node:
    node.put("before", b"")
    if (child := os.fork()) == 0:
        os._exit(connections())
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), connections() > 0)
    node.put("after", b"")
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_child_has_no_connection(tmp_path):
    with one_postgres() as server:
        command = [sys.executable, "-c", PROGRAM, server.dsn(), str(server.port)]
        assert subprocess.check_output(command, text=True, cwd=tmp_path) == "0 True\n"
