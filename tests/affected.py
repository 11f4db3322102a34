"""`python3 -m tests.affected OLD NEW` prints the parts of `.ci/run` whose pass at the first commit does not count at the second.

A changed test file affects the parts that have it. A changed page or picture affects those that have a test which reads it. Any
other change affects every part. This uses only the standard library, because it runs before anything is installed.
"""

import re
import subprocess
import sys
from functools import cache
from pathlib import Path, PurePosixPath

from tests.build import SOURCE_FOLDERS
from tests.shards import ALWAYS, Rotation, read_costs

#: The parts that run a fixed list of tests, each with the file that has its list.
LISTS = {
    "readme": "quick.txt",
    "macos": "quick.txt",
    "lowest": "lowest.txt",
    "newest": "newest.txt",
    "windows": "windows.txt",
}
ROTATION = Rotation(read_costs())
EVERY_PART = {"lint", "seeds", ALWAYS, *ROTATION.cost_s, *LISTS}
TESTS = Path("tests")
#: These run or collect other test files without importing them.
RUN_OTHER_TESTS = {"tests/system/mutations/test_mutations.py", "tests/project/test_selection.py"}
#: The test names on this page decide which cases `always` takes from the shards.
PROMISES = "docs/guarantees.md"


def git(*arguments):
    return subprocess.check_output(["git", *arguments], text=True)


def affected_parts(old, new):
    changed = git("diff", "--name-only", "--no-renames", "-z", old, new).split("\0")[:-1]
    if (
        PROMISES in changed
        and len({frozenset(re.findall(r"\btest_\w+", git("show", f"{at}:{PROMISES}"))) for at in (old, new)}) > 1
    ):
        return EVERY_PART
    return {part for name in changed for part in parts_affected_by(PurePosixPath(name))}


def parts_affected_by(path):
    if path.parts[0] == "tests" and path.match("test_*.py"):
        return {"lint"} | parts_with(importers({path.as_posix()}) | RUN_OTHER_TESTS)
    if path.suffix in (".md", ".png", ".svg") and path.parts[0] not in SOURCE_FOLDERS:
        # Tests name a page with or without its suffix, or read all pages. The formatter checks a page's code.
        suffix = re.escape(path.suffix)
        names_it = re.compile(rf"""["/]{re.escape(path.stem)}(?:{suffix}\b|")|[*}}]{suffix}\b""")
        readers = {name for name, text in modules().items() if names_it.search(text)}
        return {"lint", *["readme"] * (path.name == "README.md")} | parts_with(importers(readers))
    return EVERY_PART


@cache
def modules():
    return {path.as_posix(): path.read_text(encoding="utf-8") for path in TESTS.rglob("*.py")}


def importers(names):
    """These modules, and all that import them, also indirectly."""
    found, unvisited = set(names), list(names)
    while unvisited:
        package, _, module = unvisited.pop().removesuffix(".py").replace("/", ".").rpartition(".")
        imports_it = re.compile(rf"\b{package}\.{module}\b|\bfrom {package} import (?:.*|\([^)]*)\b{module}\b")
        new = {name for name, text in modules().items() if name not in found and imports_it.search(text)}
        found |= new
        unvisited += new
    return found


def parts_with(names):
    """`always` has a case of most files, so it is in every result. `macos` also has the contract suites of all plugins."""
    files = [name for name in names if PurePosixPath(name).match("test_*.py")]
    parts = {ALWAYS, *(part for file in files for part in ROTATION.parts_of.get(file, ()))}
    for part, list_name in LISTS.items():
        listed = [
            line.partition("::")[0] for line in (TESTS / list_name).read_text().splitlines() if line.startswith("tests")
        ]
        if part == "macos":
            listed += ["tests/lib/", "tests/plugins/"]
        if any(file.startswith(tuple(listed)) for file in files):
            parts.add(part)
    return parts


if __name__ == "__main__":
    sys.stdout.write("".join(f"{part}\n" for part in sorted(affected_parts(*sys.argv[1:]))))
