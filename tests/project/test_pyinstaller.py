"""PyInstaller finds the package's hook."""

import subprocess
import sys

import pytest

APP = """
import trimaran
with trimaran.open_node_blocking(data_dir="data", listen_client_urls="unix://socket") as node:
    node.increment("runs")
    with trimaran.connect_blocking("unix://socket", timeout_s=200) as client, client.lock("job"):
        print(client.typed(trimaran.client.JSON).live("runs").value)
"""


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_packed_program_runs_a_node_and_a_client(tmp_path):
    pytest.importorskip("PyInstaller")
    (tmp_path / "app.py").write_text(APP)
    subprocess.run([sys.executable, "-m", "PyInstaller", "--log-level", "WARN", "app.py"], cwd=tmp_path, check=True)
    assert [subprocess.check_output(["dist/app/app"], cwd=tmp_path) for _ in range(2)] == [b"1\n", b"2\n"]
