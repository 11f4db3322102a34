"""Runs a part of a test in a child process, which is spawned if a library's threads make a fork unsafe.

A suite needs dozens of processes, and an interpreter takes longer to start than most of them run. So one launcher is
spawned, and such a child is a copy of it, as with multiprocessing's "forkserver".
Invariant: the launcher has one thread, and never imports a test module or the plugin of a third party.
"""

from __future__ import annotations

import atexit
import gc
import os
import pickle
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import cache, partial
from importlib import import_module
from tempfile import TemporaryDirectory
from traceback import walk_stack
from typing import Any

from trimaran_testing.forked import Forked, forked, run_child
from trimaran_testing.handover import pack, unpack
from trimaran_testing.pickling import NotTransferableError

_Work = Callable[[Callable[[str], None]], None]
_READY = "ready"
#: Linux still lists a thread for a moment after it was joined.
_THREAD_EXIT_S = 0.1
_IDLE_WORKER = "trio._core._thread_cache"
#: Their threads serve other processes: pytest-xdist's controller, or the clients of a server that a fixture has started.
_SERVERS = ("execnet", "socketserver")
#: Slow to import, and known to start no thread. The launcher imports those that the test's process has.
_PRELOADED = (
    "pytest",
    "sqlite_utils",
    "trimaran_encrypted",
    "trimaran_lmdb",
    "trimaran_memory",
    "trimaran_postgresql",
    "trimaran_raft",
    "trimaran_segments",
    "trimaran_sqlite",
    "trimaran_testing.kernel",
    "trimaran_testing.order",
    "trimaran_testing.storage",
    "trimaran_testing.transport",
)


@contextmanager
def spawned(suite: object, work: _Work) -> Iterator[Forked]:
    """Run `work(emit)` in a child, which is killed at the end of the block. `emit` sends one line.

    Without a `suite.start_method`, the test's process is forked if that is safe, because only a fork keeps all the state
    that fixtures have prepared. It is also forked if the suite cannot be pickled.
    """
    method = getattr(suite, "start_method", None)
    if method not in (None, "spawn", "fork"):
        raise ValueError(f'start_method is {method!r}, but must be "spawn", "fork" or None')
    with ExitStack() as stack:
        child, note = None, 'The child was forked. If a library does not support that, set start_method = "spawn".'
        if method == "spawn" or (method is None and not _is_fork_safe()):
            try:
                child = _spawn(suite, work, stack)
            except NotTransferableError as error:
                if method == "spawn":
                    raise
                note = f"The child was forked, so a library with threads may hang in it. To spawn it, fix this: {error}"
            else:
                note = 'The child was spawned. If it needs more of the test\'s state, set start_method = "fork".'
        try:
            yield child or stack.enter_context(forked(work))
        except Exception as error:
            error.add_note(note)
            raise


def _spawn(suite: object, work: _Work, stack: ExitStack) -> Forked:
    try:
        data = pack(suite, work)
    except Exception as error:
        raise NotTransferableError(repr(error)) from error
    launcher = _launcher(os.getpid())
    with TemporaryDirectory() as folder, ExitStack() as undo:
        os.mkfifo(path := os.path.join(folder, "lines"))
        pipe = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        undo.callback(os.close, pipe)
        pid = launcher.call(_start, [name for name in _PRELOADED if name in sys.modules], path, data)
        undo.pop_all()
    child = stack.enter_context(closing(Forked(pid, pipe, partial(launcher.call, os.waitpid))))
    if (line := child.read_line()) != _READY:
        raise NotTransferableError(line or f"importing the test ended the process with code {child.wait()}")
    child.lines.clear()
    return child


def _is_fork_safe() -> bool:
    """Whether a forked child can do without all other threads."""
    deadline = time.monotonic() + _THREAD_EXIT_S
    while _thread_count() > len(_harmless_threads()):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.002)
    return True


def _thread_count() -> int:
    """Only Linux shows the threads of native code."""
    try:
        return len(os.listdir("/proc/self/task"))
    except OSError:
        return len(sys._current_frames())


def _harmless_threads() -> set[int | None]:
    found = {each.ident for each in threading.enumerate() if each.name.startswith("pytest_timeout")}
    for thread, top in sys._current_frames().items():
        modules = [frame.f_globals.get("__name__", "") for frame, _ in walk_stack(top)]
        if modules[0] == _IDLE_WORKER or any(module.partition(".")[0] in _SERVERS for module in modules):
            found.add(thread)
    return found | {threading.get_ident()}


class _Launcher:
    def __init__(self) -> None:
        code = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import _serve; _serve()"
        command = [sys.executable, "-c", code, *sys.path]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)  # noqa: S603
        self._lock = threading.Lock()
        atexit.register(self._close)

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with self._lock:
            try:
                pickle.dump((function, arguments), self._process.stdin)
                self._process.stdin.flush()
                return pickle.load(self._process.stdout)  # noqa: S301 -- from our own process
            except BaseException:
                _launcher.cache_clear()  # the next test must not read this call's response
                self._close()
                raise

    def _close(self) -> None:
        with suppress(BrokenPipeError), self._process:
            self._process.kill()


@cache
def _launcher(_owner_pid: int) -> _Launcher:
    return _Launcher()


def _serve() -> None:
    """The launcher's main function. It ends with the test's process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with suppress(EOFError):
        while True:
            function, arguments = pickle.load(sys.stdin.buffer)  # noqa: S301 -- from the test's process
            os.write(1, pickle.dumps(function(*arguments)))


def _start(modules: list[str], path: str, data: bytes) -> int:
    for name in modules:
        import_module(name)
    gc.freeze()  # a collection in the child would copy every page
    pipe = os.open(path, os.O_WRONLY)
    if (pid := os.fork()) == 0:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(2, 1)
        run_child(partial(_unpack_and_run, data), pipe)
    os.close(pipe)
    return pid


def _unpack_and_run(data: bytes, emit: Callable[[str], None]) -> None:
    try:
        work = unpack(data)
    except BaseException as error:  # pytest.skip does not raise an Exception
        emit(repr(error))
    else:
        emit(_READY)
        work(emit)
