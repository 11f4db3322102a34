"""The clocks of all timers and deadlines, which a program's tests cannot freeze.

freezegun replaces `time.monotonic` and `time.perf_counter` in every module with a date, and a timer that is set meanwhile
would be decades ahead. It leaves `time.clock_gettime` alone.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

#: The same clock as `time.monotonic`. Only macOS has CLOCK_UPTIME_RAW.
monotonic: Callable[[], float] = partial(time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))

_BOOT_CLOCK = getattr(time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)
#: `monotonic` stops during a suspension on Linux and macOS; this clock does not (clock_gettime in their manuals).
boot_time: Callable[[], float] = monotonic if _BOOT_CLOCK is None else partial(time.clock_gettime, _BOOT_CLOCK)
