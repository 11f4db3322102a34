"""Finds out whether copying keys between running stores would turn encrypted data into clear text."""

from __future__ import annotations

from trimaran.api.errors import ApiError
from trimaran_cli.ctl.calls import members_of
from trimaran_cli.ctl.member_keys import reason_of, report_of
from trimaran_client.client import Client


async def refusal_of_copy(source_reason: str, destination: Client) -> str:
    """The error message for a source that is or may be encrypted; empty if the destination is encrypted too."""
    problem = await _lack_of_encryption(destination)
    if not problem:
        return ""
    return f"at the source, {source_reason}, but {problem}: choose an encrypted destination, or pass --plaintext"


async def _lack_of_encryption(destination: Client) -> str:
    """Why the destination may store data in clear text; empty if it does not. Each Raft member has its own wrappers."""
    try:
        if (await report_of(destination)).has_shared_log:  # an encrypted one, which refuses unencrypted members
            return ""
        for member in await members_of(destination):
            report = await report_of(destination, member.ID)
            if not report.is_encrypted:
                return f"the destination's member {member.ID:x} would store its data in clear text"
    except ApiError as error:  # etcd, a denial, or a member that is down
        return f"the destination is not known to be encrypted ({reason_of(error)})"
    return ""
