"""Seeds of random tests."""

from __future__ import annotations

import os
from random import Random

import pytest

SEED_VARIABLE = "TRIMARAN_FAULT_SEED"
LANDING_SEED = "1"


def seeds(quick: int, count: int) -> list[object]:
    """Parameters 0 to count - 1; those from `quick` on are long."""
    return [seed if seed < quick else pytest.param(seed, marks=pytest.mark.long) for seed in range(count)]


def fault_seed() -> int:
    """The variable's seed, or a random one. Assign it to the module's `SEED`, which a failure prints."""
    if given := os.environ.get(SEED_VARIABLE):
        return int(given)
    return Random().getrandbits(32)
