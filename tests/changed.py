"""`python3 -m tests.changed [BASE]` prints the tests of what has changed since a commit, for `.ci/check`.

Uncommitted and new files count too. This uses only the standard library, because it runs before anything is installed.
"""

import subprocess
import sys
from pathlib import Path, PurePosixPath

from tests.build import SOURCE_FOLDERS

TESTS = PurePosixPath("tests")
#: Almost any change can break these.
TIDY = (
    "tests/project/test_layering.py",
    "tests/project/manual/test_links.py",
    "tests/project/manual/test_reference.py",
)
_MANUAL_TESTS = "tests/project/manual"
#: The tests of the packages that have no folder of their own: snapshot files, and the offline tools.
OFFLINE_TESTS = "tests/system/durability"
#: For the files whose tests no folder mirrors, by the beginning of their paths. The first match counts.
_ELSEWHERE = {
    "lib/trimaran_snapshot/": [OFFLINE_TESTS],
    "lib/trimaran_tools/": [OFFLINE_TESTS, "tests/lib/tools"],
    "docs/examples/": ["tests/project/examples"],
    "docs/": [_MANUAL_TESTS],
    "deploy/": ["tests/project/deploy"],
    ".ci/": ["tests/project"],
}


def git(*arguments):
    return subprocess.check_output(["git", *arguments], text=True)


def default_base():
    """Where this branch has left the published main, or else the local one."""
    branches = git("for-each-ref", "--format=%(refname:short)", "refs/remotes/origin/main", "refs/heads/main").split()
    if not branches:
        sys.exit("there is no branch main to compare with: pass a commit, as in `.ci/check HEAD~3`")
    return "origin/main" if "origin/main" in branches else "main"


def changed_files(base):
    start = git("merge-base", base, "HEAD").strip()
    tracked = git("diff", "--name-only", "--no-renames", "-z", start)
    new = git("ls-files", "--others", "--exclude-standard", "-z")
    return [PurePosixPath(name) for name in (tracked + new).split("\0") if name]


def mirror(path):
    """The path in tests/ for one in the source: `lib/trimaran_client/undo` has `tests/lib/client/undo`."""
    return TESTS.joinpath(*(name.removeprefix("trimaran_") for name in path.parts if name != "trimaran"))


def tests_of(path):
    """The files and folders with the tests of one changed file, which may have been deleted."""
    top = path.parts[0]
    for beginning, tests in _ELSEWHERE.items():
        if str(path).startswith(beginning):
            return tests
    if path.suffix == ".md" and top not in SOURCE_FOLDERS:
        return [_MANUAL_TESTS]
    if path.match("test_*.py") and top == "tests":
        return [str(path)] if Path(path).exists() else []
    if top in SOURCE_FOLDERS:
        path = mirror(path)
    for folder in path.parents:
        if TESTS in folder.parents and any(Path(folder).rglob("test_*.py")):
            return [str(folder)]
    return [*_readme_tests(), "tests/project"]  # such as pyproject.toml and tests/conftest.py, which concern all tests


def _readme_tests():
    return [line for line in Path(TESTS, "quick.txt").read_text().splitlines() if line.startswith("tests/")]


def selected_tests(changed):
    """Without those that are inside another one."""
    found = {*TIDY, *(name for path in changed for name in tests_of(path))}
    beginnings = tuple(name + separator for name in found for separator in ("/", "::"))
    return sorted(name for name in found if not name.startswith(beginnings))


def main(base=None):
    base = base or default_base()
    changed = changed_files(base)
    sys.stderr.write(f"Files that have changed since {base}: {len(changed)}\n")
    sys.stdout.writelines(f"{name}\n" for name in selected_tests(changed))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:2])
    except subprocess.CalledProcessError as error:  # git has printed the reason
        sys.exit(error.returncode)
