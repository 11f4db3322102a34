"""The rules that put each test case in exactly one part. Knows nothing of pytest. `python3 -m tests.shards` lists the parts.

`always`: new and cheap files, the released surface and data, the checks of the layering, the links and the generated
reference, and the first case of each test that docs/guarantees.md names.
A package's part, such as `lib-client`: the other cases in the folder that mirrors it.
The shards: all other cases, at equal recorded cost.
"""

import math
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

from tests.build import SOURCE_FOLDERS
from tests.changed import OFFLINE_TESTS, TIDY

ALWAYS = "always"
SHARDS = tuple(f"shard-{number}" for number in range(8))
RECORD = Path(__file__).with_name("costs.txt")
#: A file that costs at most this is cheap.
CHEAP_S = 2.0
#: A file that costs more is divided among several shards, so that each landing gets some of its seeds or faults.
PIECE_S = 40.0

_RELEASED = "tests/compatibility/released/"
#: It checks that a run uses the intended build, so it is needed on both.
_BUILD = "tests/project/test_build.py"
_HEADER = """\
# Written by `pytest --record-costs`; tests/shards.py has the rules that use it.
# CPU seconds of the whole file, CPU seconds of its cases for docs/guarantees.md, the number of other cases, and the file.
"""


class Cost(NamedTuple):
    total_s: float
    #: The part of the total that goes to the cases for docs/guarantees.md.
    promised_s: float
    other_cases: int


def read_costs(path=RECORD):
    rows = (line.split() for line in path.read_text().splitlines() if line and not line.startswith("#"))
    return {file: Cost(float(total_s), float(promised_s), int(cases)) for total_s, promised_s, cases, file in rows}


def write_costs(costs, path=RECORD):
    rows = (
        f"{cost.total_s:6.1f} {cost.promised_s:6.1f} {cost.other_cases:4}  {file}\n"
        for file, cost in sorted(costs.items())
    )
    path.write_text(_HEADER + "".join(rows))


def promised_cases(names, promised_names):
    """The indexes of the cases of one file that stand for the promised tests."""
    return {names.index(name) for name in promised_names.intersection(names)}


def package_part(path):
    """The part for a path in tests/ that mirrors a package, or a kind of plugin; otherwise None."""
    if path.startswith(f"{OFFLINE_TESTS}/"):
        return "lib-tools"
    if path.startswith("tests/kernel/"):
        return "kernel"
    match path.split("/"):
        case ["tests", top, name, _, *_] if top in SOURCE_FOLDERS:
            return f"{top}-{name}"
    return None


class Rotation:
    def __init__(self, costs):
        self._costs = costs
        #: The parts that share each file, apart from `always`.
        self.parts_of = {}
        #: The expected CPU time of each of those parts.
        self.cost_s = defaultdict(float, dict.fromkeys(SHARDS, 0.0))
        rotating = {file: cost.total_s - cost.promised_s for file, cost in costs.items() if not self._is_always(file)}
        self.always_s = sum(cost.total_s for cost in costs.values()) - sum(rotating.values())
        for file in sorted(rotating, key=lambda file: (-rotating[file], file)):
            pieces = max(1, min(math.ceil(rotating[file] / PIECE_S), costs[file].other_cases))
            own_part = package_part(file)
            self.parts_of[file] = parts = [own_part] if own_part else sorted(SHARDS, key=self.cost_s.get)[:pieces]
            for part in parts:
                self.cost_s[part] += rotating[file] / len(parts)

    def parts(self, file, names, promised_names):
        """The part of each case. `names` has the function of every case of the file, in the order of their collection."""
        if self._is_always(file):
            return [ALWAYS] * len(names)
        promised = promised_cases(names, promised_names)
        rotating = defaultdict(list)
        for index, name in enumerate(names):
            if index not in promised:
                rotating[name].append(index)
        parts, shards = [ALWAYS] * len(names), self.parts_of[file]
        # In blocks: dealing cases out in turn would give a shard only even seeds, or only one of two alternating parameters.
        for first_shard, indexes in enumerate(rotating.values()):
            for position, index in enumerate(indexes):
                parts[index] = shards[(first_shard + position * len(shards) // len(indexes)) % len(shards)]
        return parts

    def _is_always(self, file):
        cost = self._costs.get(file)
        return cost is None or cost.total_s <= CHEAP_S or file.startswith((_RELEASED, _BUILD, *TIDY))


if __name__ == "__main__":
    sys.stdout.writelines(f"{part}\n" for part in sorted(Rotation(read_costs()).cost_s))
