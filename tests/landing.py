"""`python3 -m tests.landing ALWAYS_S LEFT_S` prints the parts that a landing runs after `always`, most urgent first.

A fresh clone cannot tell which of its commits are new. So no package counts as unchanged: the more recently one has changed,
the earlier its tests come, and the landing runs as many as fit into LEFT_S seconds. The duration of `always`, ALWAYS_S, shows
how fast this machine is. This uses only the standard library.
"""

import re
import sys
from collections import defaultdict
from pathlib import Path, PurePosixPath

from tests.build import SOURCE_FOLDERS
from tests.changed import git, tests_of
from tests.shards import SHARDS, Rotation, package_part, read_costs

#: The age of a change is the number of later commits. A package whose import has changed ranks as this much older.
IMPORT_AGE = 50
#: The rank of the commit's shard. Few landings have so many commits, so older changes have most likely been tested.
SHARD_AGE = 200
_IMPORT = re.compile(r"^\s*(?:from|import) (trimaran\w*)", re.MULTILINE)


def changes():
    """Each changed file with its age, newest first. In a shallow clone, the oldest commit has changed every file."""
    uncommitted = git("diff", "--name-only", "--no-renames", "HEAD") + git("ls-files", "--others", "--exclude-standard")
    log = git("log", "--topo-order", "--name-only", "--no-renames", "--format=%x00", f"-{5 * SHARD_AGE}")
    for age, names in enumerate([uncommitted, *log.split("\0")[1:]]):
        yield from ((age, PurePosixPath(name)) for name in names.splitlines() if name)


def package_of(path):
    """The name of the package that has this file of the source."""
    return next((name for name in path.parts if name.startswith("trimaran")), None)


def part_of(source):
    """The part with the tests of a file of the source."""
    return package_part(f"{tests_of(source)[0]}/")


def importing_parts():
    """For each package, the parts of the packages that import it directly."""
    found = defaultdict(set)
    for package in (each for top in SOURCE_FOLDERS for each in Path(top).glob("**/trimaran*/") if each.is_dir()):
        part = part_of(PurePosixPath(package.as_posix(), "__init__.py"))
        for file in package.rglob("*.py"):
            for name in _IMPORT.findall(file.read_text(encoding="utf-8")):
                found[name].add(part)
    return found


def ages(changed):
    """The rank of each part that the changes concern."""
    found, importers, seen = {}, importing_parts(), set()

    def note(part, age):
        found[part] = min(age, found.get(part, age))

    for age, path in changed:
        if path.parent in seen:
            continue
        seen.add(path.parent)
        if path.parts[0] in SOURCE_FOLDERS:
            note(part_of(path), age)
            for part in importers[package_of(path)]:
                note(part, age + IMPORT_AGE)
        else:
            note(package_part(str(path)), age)
    return found


def in_order(cost_s, part_ages, commit):
    """All parts by urgency. Of equally urgent ones, the cheaper comes first, so that more of them fit."""
    first = int(commit[:7], 16) % len(SHARDS)
    own_shard, *other_shards = SHARDS[first:] + SHARDS[:first]
    rank = {part: part_ages.get(part, sys.maxsize) for part in cost_s if part not in SHARDS} | {own_shard: SHARD_AGE}
    return [*sorted(rank, key=lambda part: (rank[part], cost_s[part], part)), *other_shards]


def fitting(parts, cost_s, budget_s):
    """The first part always runs. A package that is too expensive leaves its time to later packages, but never to a shard."""
    first, *others = parts
    chosen, has_skipped = [first], False
    budget_s -= cost_s[first]
    for part in others:
        if cost_s[part] <= budget_s and not (has_skipped and part in SHARDS):
            chosen.append(part)
            budget_s -= cost_s[part]
        else:
            has_skipped = True
    return chosen


def main(always_s, left_s):
    rotation = Rotation(read_costs())
    parts = in_order(rotation.cost_s, ages(changes()), git("rev-parse", "HEAD"))
    chosen = fitting(parts, rotation.cost_s, left_s * rotation.always_s / max(1, always_s))
    if skipped := [part for part in parts if part not in chosen]:
        sys.stderr.write(f"No time is left for: {' '.join(skipped)}\n")
    sys.stdout.write("+".join(chosen))


if __name__ == "__main__":
    main(*map(float, sys.argv[1:]))
