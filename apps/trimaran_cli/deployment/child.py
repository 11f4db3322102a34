"""The program of one member's process: `trimaran serve` in the member's folder, tied to the runner.

Standard input is a socket to the runner. The member reports on it that it is ready, and shuts down when the socket is
closed, which also happens if the runner is killed.
"""

from __future__ import annotations

import os
import signal
import threading
from contextlib import suppress

from trimaran_cli.deployment.plan import CONFIG_FILE
from trimaran_cli.serve import Launcher, serve
from trimaran_cli.settings import ETCD_PREFIX, OWN_PREFIX

_RUNNER_FD = 0


def main() -> None:
    _ignore_variables()
    threading.Thread(target=_stop_with_runner, daemon=True).start()
    serve.main(["--config-file", CONFIG_FILE], "trimaran serve", obj=Launcher(_report_ready))


def _ignore_variables() -> None:
    """Variables override the file, so one that was meant for another server could move the data or turn off auth."""
    flags = [flag for each in serve.params for flag in each.opts]
    own = {OWN_PREFIX + flag.lstrip("-").replace("-", "_").upper() for flag in flags}
    for name in list(os.environ):
        if name in own or name.startswith(ETCD_PREFIX):
            del os.environ[name]


def _stop_with_runner() -> None:
    with suppress(ConnectionError):  # the runner exited without reading the report
        os.read(_RUNNER_FD, 1)
    os.kill(os.getpid(), signal.SIGTERM)


def _report_ready(status: str) -> None:
    with suppress(ConnectionError):  # the runner has exited, and the other thread stops this member
        os.write(_RUNNER_FD, status.encode())


if __name__ == "__main__":
    main()
