"""The two rules that put each test case in exactly one part: `always`, or one of the shards. Knows nothing of pytest.

Always: the tests of every package, whatever has changed, because a fresh clone cannot tell which of its commits are
new. Of the other folders: new and cheap files, the released surface and data, the checks of the layering, the links and the
generated reference, and the first case of each test that docs/guarantees.md names.
In rotation: all other cases, in shards of equal recorded cost.
"""

import math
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

_MIRRORS = tuple(f"tests/{folder}/" for folder in SOURCE_FOLDERS)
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


class Rotation:
    def __init__(self, costs):
        self._costs = costs
        #: The shards that share each file.
        self.shards_of = {}
        #: The expected CPU time of each shard.
        self.cost_s = dict.fromkeys(SHARDS, 0.0)
        rotating = {file: cost.total_s - cost.promised_s for file, cost in costs.items() if not self._is_always(file)}
        for file in sorted(rotating, key=lambda file: (-rotating[file], file)):
            pieces = max(1, min(math.ceil(rotating[file] / PIECE_S), costs[file].other_cases))
            self.shards_of[file] = cheapest = sorted(SHARDS, key=self.cost_s.get)[:pieces]
            for shard in cheapest:
                self.cost_s[shard] += rotating[file] / len(cheapest)

    def parts(self, file, names, promised_names):
        """The part of each case. `names` has the function of every case of the file, in the order of their collection."""
        if self._is_always(file):
            return [ALWAYS] * len(names)
        promised = promised_cases(names, promised_names)
        rotating = defaultdict(list)
        for index, name in enumerate(names):
            if index not in promised:
                rotating[name].append(index)
        parts, shards = [ALWAYS] * len(names), self.shards_of[file]
        # In blocks: dealing cases out in turn would give a shard only even seeds, or only one of two alternating parameters.
        for first_shard, indexes in enumerate(rotating.values()):
            for position, index in enumerate(indexes):
                parts[index] = shards[(first_shard + position * len(shards) // len(indexes)) % len(shards)]
        return parts

    def _is_always(self, file):
        cost = self._costs.get(file)
        return (
            cost is None
            or cost.total_s <= CHEAP_S
            or file.startswith((*_MIRRORS, OFFLINE_TESTS, _RELEASED, _BUILD, *TIDY))
        )
