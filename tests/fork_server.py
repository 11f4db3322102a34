"""Runs `python -m trimaran ...` by forking a process that has already imported it, since imports are most of a start.

Each child is a separate process, with no state from another test, and ends like any Python program. All children have
the same hash seed, so the members of a cluster are not started this way. multiprocessing's fork server cannot replace this:
there is only one for each process, which tests of the client use, and its children skip the exit hooks.
"""

import gc
import itertools
import json
import os
import runpy
import signal
import subprocess
import sys
import threading
import time
from importlib import import_module

COMMAND = [sys.executable, "-m", "trimaran"]
#: What `trimaran serve` imports with the default plugins.
_PRELOADED = """
    trimaran_cli.serve trimaran_server.lifecycle trimaran_server.plugins.frontends.frontend_set trimaran_etcd trimaran_raft
    trimaran_segments trimaran_sqlite trimaran_tcp trimaran_argon2 trimaran_simple trimaran_rbac trimaran_concurrency
    trimaran_diagnostics trimaran_health trimaran_can_i trimaran_console prometheus_client sqlite_utils
"""
_POLL_S = 0.005


class ForkServer:
    """Its process starts on first use. Thread-safe."""

    def __init__(self, environment):
        self._environment = environment
        self._process = None
        self._lock = threading.Lock()
        self._request_ids = itertools.count()

    def can_run(self, command, environment):
        """Any variable may affect the interpreter or an import, so none may differ, except the name of the test."""
        names = {name for name, _ in environment.items() ^ self._environment.items()}
        return command[: len(COMMAND)] == COMMAND and names <= {"PYTEST_CURRENT_TEST"}

    def run(self, command, directory, log):
        """Start the command in `directory`, with its output appended to `log`."""
        arguments = [os.fspath(each) for each in command[len(COMMAND) :]]
        request = {"arguments": arguments, "directory": os.path.abspath(directory), "log": os.path.abspath(log)}
        return Forked(self, self.ask(request), command)

    def ask(self, request):
        with self._lock:
            if self._process is None:
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
                self._process = subprocess.Popen([sys.executable, "-P", __file__], env=self._environment, **pipes)
            request_id = next(self._request_ids)
            os.write(self._process.stdin.fileno(), json.dumps([request_id, request]).encode() + b"\n")
            for response_id, response in map(json.loads, self._process.stdout):
                if response_id == request_id:  # not that of a request which a test's timeout interrupted
                    return response
            raise BrokenPipeError("the fork server has exited")

    def close(self):
        if (process := self._process) is not None:
            self._process = None
            with process:
                process.kill()


class Forked:
    """The part of `subprocess.Popen` that tests use. Its ID is not reused until `poll` has returned a code."""

    def __init__(self, server, pid, args):
        self._server, self.pid, self.args, self.returncode = server, pid, args, None
        self._lock = threading.Lock()

    def poll(self):
        with self._lock:
            if self.returncode is None:
                self.returncode = self._server.ask({"poll": self.pid})
            return self.returncode

    def wait(self, timeout=None):
        started = time.monotonic()
        while self.poll() is None:
            if timeout is not None and time.monotonic() - started > timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(_POLL_S)
        return self.returncode

    def send_signal(self, number):
        with self._lock:
            if self.returncode is None:
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)


def _serve_requests():
    """Return a request in the child that is to carry it out, and None in the server when its input ends."""
    on_interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C, fixtures still wait for their servers
    exit_codes = {}
    while line := sys.stdin.readline():
        request_id, request = json.loads(line)
        if pid := request.get("poll"):
            if pid not in exit_codes and (ended := os.waitpid(pid, os.WNOHANG))[0]:
                exit_codes[pid] = os.waitstatus_to_exitcode(ended[1])
            response = exit_codes.get(pid)
        elif response := os.fork():
            exit_codes.pop(response, None)
        else:
            signal.signal(signal.SIGINT, on_interrupt)
            return request
        os.write(1, json.dumps([request_id, response]).encode() + b"\n")
    return None


def _become(arguments, directory, log):
    with open(os.devnull, "rb") as nothing, open(log, "ab") as output:
        for file, descriptor in ((nothing, 0), (output, 1), (output, 2)):
            os.dup2(file.fileno(), descriptor)
    os.chdir(directory)
    sys.path.insert(0, os.getcwd())  # as `python -m` does
    sys.argv[1:] = arguments
    runpy.run_module("trimaran", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    for module in _PRELOADED.split():
        import_module(module)
    gc.freeze()  # or each child's first full collection would copy all pages
    if (request := _serve_requests()) is not None:
        _become(**request)
