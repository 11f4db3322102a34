"""Faults of the product that the simulator finds, and that are not fixed yet.

The draws and invariants that find one are switched off, unless a run names it (`RunSettings.looks_for`). A fix removes
the name here, and every condition on it. A release has none.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trimaran_testing.sim.programs.known_faults import FOUND_BY_PROGRAMS

#: By name, what goes wrong.
KNOWN_FAULTS: Final[Mapping[str, str]] = {**FOUND_BY_PROGRAMS}
