"""Every module of the two 0.1.0 releases, which had no list of public imports, with the names that it defined.

`python -m tests.compatibility.released.importable COMMIT...` prints importable.txt from the repository's history.
"""

import subprocess
import sys
from collections import defaultdict

from tests.public import defined


def git(*arguments):
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout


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
