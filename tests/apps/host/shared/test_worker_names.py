"""Diagnostics name the clients of a shared store by their processes."""

import os
import socket
import subprocess
import sys

import pytest

import trimaran
from trimaran_etcd.unix_peers import process_label


@pytest.mark.long
def test_diagnostics_name_the_process_that_watches_and_holds_a_lock(tmp_path):
    command = [sys.executable, "-m", "trimaran", "--endpoints", tmp_path, "--command-timeout", "200s"]
    me = f"pid-{os.getpid()}"
    with trimaran.open_store_blocking(tmp_path, open_timeout_s=200) as store, store.lock("job"), store.watch("k"):
        for words in ("list leases", "list watches", f"list connections --client {me}", "top --once --by client"):
            assert f"{me}:" in subprocess.check_output([*command, *words.split()], text=True), words


def test_connections_without_a_process_id_have_distinct_names():
    with socket.socket(socket.AF_UNIX) as unknown:
        assert [process_label(unknown, n) for n in (1, 2)] == ["pid-unknown:1", "pid-unknown:2"]
