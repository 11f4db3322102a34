"""The two rules that put each test case in exactly one part: `always`, or one of the shards. Knows nothing of pytest.

Always: new and cheap files, the released surface and data, the checks of the layering, the links and the generated reference,
and the first case of each test that docs/guarantees.md names.
In rotation: all other cases, in shards of equal recorded cost. That includes the kernel's short cases, which the README's
command has already run on pure Python.
"""

import math
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

ALWAYS = "always"
SHARDS = tuple(f"shard-{number}" for number in range(16))
RECORD = Path(__file__).with_name("costs.txt")
#: A file that costs at most this is cheap.
CHEAP_S = 2.0
#: A file that costs more is divided among several shards, so that each landing gets some of its seeds or faults.
PIECE_S = 40.0

#: The README's command runs the short tests in these folders.
_IN_README = ("tests/kernel/", "tests/lib/server/")
_RELEASED = "tests/compatibility/released/"
#: It checks that a run uses the intended build, so it is needed on both.
_BUILD = "tests/project/test_build.py"
#: Almost any change can break these.
_TIDY = (
    "tests/project/test_layering.py",
    "tests/project/manual/test_links.py",
    "tests/project/manual/test_reference.py",
)
_HEADER = """\
# Written by `pytest --record-costs`; tests/shards.py has the rules that use it.
# CPU seconds of the whole file, CPU seconds of its cases for docs/guarantees.md, the number of other cases, and the file.
"""


class Cost(NamedTuple):
    total_s: float
    #: The part of the total that goes to the cases for docs/guarantees.md.
    promised_s: float
    other_cases: int


class Case(NamedTuple):
    #: Without its parameters.
    name: str
    is_long: bool


def read_costs(path=RECORD):
    rows = (line.split() for line in path.read_text().splitlines() if line and not line.startswith("#"))
    return {file: Cost(float(total_s), float(promised_s), int(cases)) for total_s, promised_s, cases, file in rows}


def write_costs(costs, path=RECORD):
    rows = (
        f"{cost.total_s:6.1f} {cost.promised_s:6.1f} {cost.other_cases:4}  {file}\n"
        for file, cost in sorted(costs.items())
    )
    path.write_text(_HEADER + "".join(rows))


def promised_cases(cases, promised_names):
    """The indexes of the cases of one file that stand for the promised tests."""
    names = [case.name for case in cases]
    return {names.index(name) for name in promised_names.intersection(names)}


class Rotation:
    def __init__(self, costs):
        self._costs = costs
        #: The shards that share each file.
        self.shards_of = {}
        #: The expected CPU time of each shard.
        self.cost_s = dict.fromkeys(SHARDS, 0.0)
        rotating = {
            file: cost.total_s - cost.promised_s
            for file, cost in costs.items()
            if file.startswith(_IN_README) or not self._is_always(file)
        }
        for file in sorted(rotating, key=lambda file: (-rotating[file], file)):
            pieces = max(1, min(math.ceil(rotating[file] / PIECE_S), costs[file].other_cases))
            self.shards_of[file] = cheapest = sorted(SHARDS, key=self.cost_s.get)[:pieces]
            for shard in cheapest:
                self.cost_s[shard] += rotating[file] / len(cheapest)

    def parts(self, file, cases, promised_names):
        """The part of each case. `cases` must be all those of the file, in the order of their collection."""
        promised, is_always = promised_cases(cases, promised_names), self._is_always(file)
        is_in_readme = file.startswith(_IN_README) and file in self._costs
        rotating = defaultdict(list)
        for index, case in enumerate(cases):
            if index not in promised and (not is_always or (is_in_readme and not case.is_long)):
                rotating[case.name].append(index)
        parts, shards = [ALWAYS] * len(cases), self.shards_of.get(file)
        # In blocks: dealing cases out in turn would give a shard only even seeds, or only one of two alternating parameters.
        for first_shard, indexes in enumerate(rotating.values()):
            for position, index in enumerate(indexes):
                parts[index] = shards[(first_shard + position * len(shards) // len(indexes)) % len(shards)]
        return parts

    def _is_always(self, file):
        cost = self._costs.get(file)
        return cost is None or cost.total_s <= CHEAP_S or file.startswith((_RELEASED, _BUILD, *_TIDY))
