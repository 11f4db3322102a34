"""Every module of the releases, with the public names that it defined.

`python -m tests.compatibility.released.importable COMMIT...` prints importable.txt from the repository's history.
"""

import ast
import subprocess
import sys
from collections import defaultdict


def git(*arguments):
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout


def defined(source):
    for node in ast.parse(source).body:
        targets = getattr(node, "targets", [getattr(node, "target", None)])
        for name in [getattr(node, "name", ""), *(each.id for each in targets if isinstance(each, ast.Name))]:
            if len(name) > 1 and not name.startswith("_"):  # a single letter is a type variable
                yield name


def main(commits):
    modules = defaultdict(set)
    for commit in commits:
        for path in git("ls-tree", "-r", "--name-only", commit, "kernel", "plugins").split():
            if path.endswith(".py") and not path.endswith("__main__.py"):
                inside = path[path.index("/trimaran") + 1 :]
                module = inside.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
                modules[module].update(defined(git("show", f"{commit}:{path}")))
    sys.stdout.writelines(" ".join([module, *sorted(names)]) + "\n" for module, names in sorted(modules.items()))


if __name__ == "__main__":
    main(sys.argv[1:])
