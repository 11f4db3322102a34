"""How far the recipes that wait for a time of day trust the clock."""

from typing import Final

#: About 31 years. A larger number is probably a Unix time.
DELAY_S_MAX: Final = 10**9
#: The difference between clients' clocks that does not count as an error.
CLOCK_SKEW_S: Final = 5.0
#: A wait reads the clock this often, because the clock may be set, or the machine suspended.
CLOCK_POLL_S: Final = 10.0
