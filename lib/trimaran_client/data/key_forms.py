"""The forms by which readers recognize the keys of jobs and permits. docs/reference/formats.md has the whole layout."""

from __future__ import annotations

import re
from typing import Final

#: A pattern: the time in nanoseconds, a random number, and for a delayed job its delay in milliseconds.
JOB_ID: Final = rb"0\d{19}-[0-9a-f]{8}(?:-\d{1,13})?"
PERMIT: Final = re.compile(rb"(?P<name>.*)/\d+--?[0-9a-f]+-of-(?P<limit>[1-9]\d{0,18})", re.DOTALL)
