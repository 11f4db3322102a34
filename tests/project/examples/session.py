"""Runs a page's lines after `>>>` as one session, and prints each output that differs: `python session.py PAGE`."""

from __future__ import annotations

import doctest
import re
import sys
from pathlib import Path

page = Path(sys.argv[1]).read_text()
lines = "".join(re.findall(r"^```pycon\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
session = doctest.DocTestParser().get_doctest(lines, {}, sys.argv[1], None, 0)
assert session.examples
result = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(session)
sys.exit(result.failed != 0)
