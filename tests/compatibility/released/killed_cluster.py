"""The sample of three members that were killed. m3 died first, so it lacks the last writes."""

import sys
from contextlib import ExitStack, contextmanager

from tests import servers

SAMPLE = "cluster"
#: The data contains these URLs, so their ports are fixed. They are below those of `servers.free_port`.
PEER_URLS = {"m1": "http://127.0.0.1:24381", "m2": "http://127.0.0.1:24382", "m3": "http://127.0.0.1:24383"}
#: The last write. Its lease is too short to outlast a test.
SHORT_LIVED = "sessions/short"


def members(folder):
    """Describe the three servers, which are not started."""
    cluster = ",".join(f"{name}={url}" for name, url in PEER_URLS.items())
    described = []
    for name, peer_url in PEER_URLS.items():
        url = f"http://127.0.0.1:{servers.free_port()}"
        command = [sys.executable, "-m", "trimaran", "serve", "--name", name, "--data-dir", "data"]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
        command += ["--initial-cluster", cluster]
        described.append(servers.Server("trimaran", command, url, folder / name))
    return described


@contextmanager
def running(members):
    """Start the servers together, and kill them at the end of the block."""
    with ExitStack() as stack:
        for member in members:
            member.launch()
            stack.callback(member.kill)
        for member in members:
            member.wait_healthy()
        yield
