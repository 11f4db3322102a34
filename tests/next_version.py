"""An invented next cluster version. A release may serve at only one, so tests of upgrades and downgrades bring their own."""

from trimaran.state.version import VERSIONS

OWN = VERSIONS[-1]
NEXT = OWN._replace(level=OWN.level + 1)


def run_next_build(member):
    """From now on, the member supports NEXT too, and its cluster moves there once all members do."""
    member.machine.version.understood = (*VERSIONS, NEXT)
