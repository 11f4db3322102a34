"""A headless Firefox for tests, controlled with its Marionette protocol. It needs no Python package.

Source: firefox-source-docs.mozilla.org/testing/marionette/Protocol.html: each message is `LENGTH:JSON`.
"""

import json
import os
import signal
import socket
import subprocess
from contextlib import contextmanager
from itertools import count

from tests.plugins.pages.console.browser import ANSWERS_WITHIN_S, BrowserError, Page
from tests.servers import require_tool
from tests.system.cluster.harness import wait_for

#: With port 0, Firefox writes the port that it has got into its profile.
PREFERENCES = {"marionette.port": 0}


class FirefoxPage(Page):
    """Has `go`, `run`, and what is built on those."""

    def __init__(self, connection):
        self.complaints = []
        self._stream = connection
        self._numbers = count()
        self._receive()  # the greeting
        self.ask("WebDriver:NewSession")

    def _receive(self):
        length = b""
        while (digit := self._stream.read(1)) != b":":
            if not digit:
                raise BrowserError("Firefox has closed the connection")
            length += digit
        return json.loads(self._stream.read(int(length)))

    def ask(self, method, **params):
        message = json.dumps([0, next(self._numbers), method, params]).encode()
        self._stream.write(b"%d:%s" % (len(message), message))
        self._stream.flush()
        _, _, error, result = self._receive()
        if error:
            raise BrowserError(f"{method}: {error['message']}")
        return result

    def go(self, url):
        self.ask("WebDriver:Navigate", url=url)

    def run(self, script):
        return self.ask("WebDriver:ExecuteScript", script=f"return ({script})", args=[])["value"]


@contextmanager
def running_firefox(profile):
    lines = [f"user_pref({json.dumps(name)}, {json.dumps(value)});\n" for name, value in PREFERENCES.items()]
    (profile / "user.js").write_text("".join(lines))
    port_file = profile / "MarionetteActivePort"
    command = [require_tool("firefox-esr"), "--headless", "--marionette", "--no-remote", "--profile", profile]
    quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    with subprocess.Popen(command, env=os.environ | {"HOME": str(profile)}, start_new_session=True, **quiet) as process:
        try:
            wait_for("Firefox listens", lambda: port_file.exists() and port_file.read_text().strip())
            address = "127.0.0.1", int(port_file.read_text())
            with (
                socket.create_connection(address, 4 * ANSWERS_WITHIN_S) as connection,
                connection.makefile("rwb") as stream,
            ):
                yield FirefoxPage(stream)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
