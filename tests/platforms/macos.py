"""Runs the README's tests and every contract suite under an imitation of macOS: `python -m tests.platforms.macos`.

With arguments, it runs pytest with those instead. This module is also the pytest plugin that selects the contract suites.
"""

import os
import resource
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

SITE = Path(__file__).with_name("macos_site")
OPEN_FILES = 256
#: The length of a resolved $TMPDIR, which is below /private/var/folders.
TMPDIR_BYTES = 56
WORKERS = ["-n", "3", "--dist", "loadfile"]
RUNS = [[*WORKERS, "@tests/quick.txt"], [*WORKERS, "-p", "tests.platforms.macos", "tests/plugins", "tests/lib"]]


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if item.function.__module__.startswith("trimaran_testing.")]


def main(arguments):
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with TemporaryDirectory() as folder:
        os.mkdir(temporary := f"{folder}/T".ljust(TMPDIR_BYTES, "T"))
        path = os.pathsep.join(filter(None, [str(SITE), os.environ.get("PYTHONPATH")]))
        environment = os.environ | {"PYTHONPATH": path, "TMPDIR": temporary}
        # Python only prints an error in sitecustomize, and would then run the tests as on Linux.
        subprocess.check_call([sys.executable, "-c", "import sys; sys.modules['sitecustomize'].audit"], env=environment)
        runs = [arguments] if arguments else RUNS
        return max(abs(subprocess.call([sys.executable, "-m", "pytest", *run], env=environment)) for run in runs)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
