"""The clock of all timers and deadlines, which a program's tests cannot freeze.

freezegun replaces `time.monotonic` and `time.perf_counter` in every module with a date, and a timer that is set meanwhile
would be decades ahead. It leaves `time.clock_gettime` alone.
"""

import time
from collections.abc import Callable
from functools import partial

#: The same clock as `time.monotonic`. Only macOS has CLOCK_UPTIME_RAW.
monotonic: Callable[[], float] = partial(time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))
