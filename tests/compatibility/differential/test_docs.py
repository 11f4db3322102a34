"""The tables in docs/reference/compatibility.md agree with those in the tests, and with the methods that are served."""

from __future__ import annotations

import re

from tests.build import REPOSITORY
from tests.compatibility.differential.divergences import DIVERGENCES
from tests.kernel.member.plain import PlainMember
from trimaran.api.services import RPCS, SERVICES
from trimaran_diagnostics.console_calls import CONSOLE, TASKS
from trimaran_support.key_report import REENCRYPT_PATH, STATUS_PATH

PAGE = (REPOSITORY / "docs" / "reference" / "compatibility.md").read_text()


def test_the_docs_list_exactly_the_known_divergences() -> None:
    section = PAGE.split("## Where etcd 3.4 and 3.7 differ")[1].split("\n## ")[0]
    listed = [" ".join(item.split()) for item in re.findall(r"^- (.*(?:\n  .*)*)", section, re.MULTILINE)]
    assert listed == list(dict.fromkeys(row.reason for row in DIVERGENCES))


def test_every_rpc_is_served_and_the_docs_name_the_services() -> None:
    console = {CONSOLE + name for name in ("Health", "Trends", *TASKS)}
    served = {path for path, method in PlainMember().methods.items() if method.served}
    assert served == {*RPCS, *console, REENCRYPT_PATH, STATUS_PATH}
    named = re.findall(r"`([a-z][\w.]+\.[A-Z]\w+)`", PAGE.split("## The API")[1].split("\n## ")[0])
    assert set(named) == SERVICES
