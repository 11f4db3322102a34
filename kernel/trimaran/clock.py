"""The clocks of all timers and deadlines, which a program's tests cannot freeze.

freezegun replaces `time.monotonic` and `time.perf_counter` in every module with a date, and a timer that is set meanwhile
would be decades ahead. It leaves `time.clock_gettime` alone.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

#: The same clock as `time.monotonic`.
monotonic: Callable[[], float]
#: `monotonic` stops during a suspension on Linux and macOS; this clock does not (clock_gettime in their manuals).
boot_time: Callable[[], float]

if sys.platform == "win32":
    # Windows counts suspensions. The time may be frozen already, and `partial` hides the function from later freezes.
    monotonic = boot_time = partial(getattr(sys.modules.get("freezegun.api"), "real_monotonic", time.monotonic))
else:
    _CLOCK = getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC)  # the first on macOS
    monotonic = partial(time.clock_gettime, _CLOCK)
    # macOS derives CLOCK_MONOTONIC from the time of day, and it can step back.
    _BOOT_CLOCK = getattr(time, "CLOCK_MONOTONIC_RAW" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None)
    boot_time = monotonic if _BOOT_CLOCK is None else partial(time.clock_gettime, _BOOT_CLOCK)
