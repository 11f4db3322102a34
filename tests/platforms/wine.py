"""Runs the Windows tests under wine: `python -m tests.platforms.wine DIRECTORY [PYTEST ARGUMENTS]`.

It needs Debian's wine and binutils, and micromamba, and installs conda-forge's Python for Windows in DIRECTORY unless it is there.
Windows has no server, so the tests start theirs on Linux, through the `Launcher` of this process.
"""

import os
import re
import secrets
import subprocess
import sys
import threading
from multiprocessing.managers import BaseManager
from pathlib import Path

from tests.build import REPOSITORY
from tests.servers import child_environment

#: The launcher's port and key.
LAUNCHER_VARIABLE = "TEST_LINUX_LAUNCHER"
#: From 3.12 on, `platform` calls a function that wine 8 lacks.
_PYTHON = "3.11"
#: pip evaluates markers for Linux, so it would miss these two.
_PACKAGES = ["colorama", "cffi"]
_PACKAGES += ["pytest", "pytest-timeout", "pytest-xdist", "hypothesis", "trustme", "grpcio", "psycopg[binary]"]
_PACKAGES += ["freezegun", "tzdata", "pydantic"]
#: Extensions in Rust need this DLL, which wine 8 lacks. RtlGenRandom does the same job, and is exported under this name.
_RANDOM_DLL = "LIBRARY bcryptprimitives\nEXPORTS ProcessPrng = advapi32.SystemFunction036\n"


class Launcher(BaseManager):
    pass


def _for_linux(word):
    return re.sub(r"(?i)\bZ:(\\.*)", lambda found: found[1].replace("\\", "/"), word)


def _spawn(command, log_path, environment):
    program = sys.executable if command[0].endswith("python.exe") else command[0]
    with (path := Path(_for_linux(log_path))).open("ab") as log:
        process = subprocess.Popen(
            [program, *map(_for_linux, command[1:])],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=child_environment() | environment,
            cwd=path.parent,
        )
    _spawned.append(process)
    return process


_spawned = []
Launcher.register("spawn", _spawn, exposed=("poll", "wait", "send_signal", "terminate", "kill"))


def _install(python):
    site = python / "Lib/site-packages"
    create = ["micromamba", "create", "-qy", "-c", "conda-forge", "--platform", "win-64", "-p", python]
    subprocess.run([*create, f"python={_PYTHON}"], check=True)
    pip = [sys.executable, "-m", "pip", "-q"]
    subprocess.run(
        [*pip, "wheel", "--no-deps", "-w", python, REPOSITORY], env=os.environ | {"TRIMARAN_COMPILE": "0"}, check=True
    )
    target = ["--target", site, "--platform", "win_amd64", "--python-version", _PYTHON, "--only-binary", ":all:"]
    subprocess.run([*pip, "install", "--no-warn-conflicts", *target, *python.glob("*.whl"), *_PACKAGES], check=True)
    # Wine 8 lacks this ioctl. It has no layered providers, so both would give the same handle.
    io = site / "trio/_core/_io_windows.py"
    io.write_text(io.read_text().replace("WSAIoctls.SIO_BSP_HANDLE_SELECT", "WSAIoctls.SIO_BASE_HANDLE"))
    (python / "random.def").write_text(_RANDOM_DLL)
    link = ["ld", "-m", "i386pep", "--shared", "--entry", "0", "-o", "bcryptprimitives.dll", "random.def"]
    subprocess.run(link, cwd=python, check=True)
    subprocess.run(["wine", "winecfg", "-v", "win10"], check=True)


def main(directory, *arguments):
    directory = Path(directory).absolute()
    os.environ.update(WINEPREFIX=str(directory / "prefix"), WINEDEBUG="-all", LC_ALL="C.UTF-8")
    if not (directory / "prefix").exists():
        _install(directory / "python")
    key = secrets.token_hex()
    server = Launcher(("127.0.0.1", 0), key.encode()).get_server()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    environment = os.environ | {LAUNCHER_VARIABLE: f"{server.address[1]} {key}", "PYTHONPATH": ""}
    command = ["wine", directory / "python/python.exe", "-m", "pytest", f"--basetemp=Z:{directory}/tmp"]
    command += ["-p", "no:cacheprovider", *(arguments or ["-n2", "--dist=loadfile", "@tests/windows.txt"])]
    try:  # with pipes, because Python under wine fails to start with some kinds of standard streams
        with subprocess.Popen(
            command,
            cwd=REPOSITORY,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        ) as tests:
            while output := tests.stdout.read1():
                sys.stdout.buffer.write(output)
                sys.stdout.flush()
    finally:
        for process in _spawned:
            process.kill()
    return tests.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
