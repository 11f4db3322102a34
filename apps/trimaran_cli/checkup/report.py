"""The output of `trimaran doctor`, as lines and as JSON.

Pure. Invariant: every line is escaped as a whole, so text from a server cannot control the terminal or add a line.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from trimaran.api.gotext import escaped
from trimaran_cli.ctl.printer_keys import counted
from trimaran_diagnostics.checkup.facts import BUILT_IN, Facts
from trimaran_diagnostics.checkup.rules import Finding, notes

#: Each with the name of its check.
Findings = Sequence[tuple[str, Finding]]


def as_lines(facts: Facts, findings: Findings) -> list[str]:
    return [escaped(line) for line in _lines(facts, findings)]


def _lines(facts: Facts, findings: Findings) -> Iterator[str]:
    for check, each in findings:
        yield f"{each.severity.name}: {each.summary} [{check}]"
        yield f"  Evidence: {each.evidence}"
        yield f"  Next: {each.next_step}"
        yield ""
    if findings:
        yield f"{counted(len(findings), 'problem')} found. See docs/troubleshooting.md."
    else:
        partly = " in what could be checked" if facts.unchecked else ""
        yield f"No problems found{partly} on {counted(len(facts.members), 'member')}."
    for each_gap in facts.unchecked:
        yield f"Not checked: {each_gap}"
    yield from (f"Note: {each}" for each in notes(facts))
    yield from _plugin_lines(facts)


def _plugin_lines(facts: Facts) -> Iterator[str]:
    """A line for each version, with the plugins that have it on the same members. None if all are built in."""
    owners: dict[tuple[str, str], list[str]] = {}
    for member in facts.members:
        for plugin_and_version in member.last.plugins.items():
            owners.setdefault(plugin_and_version, []).append(member.name)
    lines: dict[str, list[str]] = {}
    for (plugin, version), names in owners.items():
        place = "" if len(names) == len(facts.members) else f", on {', '.join(names)}"
        lines.setdefault(version + place, []).append(plugin)
    if not all(version.startswith(BUILT_IN) for version in lines):
        yield from (f"Plugins ({version}): {', '.join(plugins)}" for version, plugins in lines.items())


def as_json(facts: Facts, findings: Findings) -> str:
    """Encode the report as ASCII, which also escapes the control characters that JSON allows."""
    listed = [each.as_json(check) for check, each in findings]
    members = [{"id": f"{each.id:x}", "name": each.name, "responded": True} for each in facts.members]
    members += [{"id": f"{each.id:x}", "name": each.name, "responded": False} for each in facts.absent]
    value = {"healthy": not findings, "findings": listed, "members": members, "not_checked": facts.unchecked}
    value |= {"plugins": {each.name: each.last.plugins for each in facts.members}, "notes": list(notes(facts))}
    return json.dumps(value, separators=(",", ":"))
