"""How a cluster's directory differs from the running cluster, and the command that fixes each difference.

Invariant: no text from a server is put into a command, because people paste these into a shell.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import chdir, suppress
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from trimaran.disk.listing import matching
from trimaran.file_status import exists
from trimaran.hooks.transport import canonical
from trimaran_cli.deployment.changes import copy_command, scp_target
from trimaran_cli.deployment.directory import shell_word
from trimaran_cli.deployment.existing import Deployment, MemberFolder
from trimaran_cli.deployment.issued import certificates_in, lists_in, newest_by_holder, recorded
from trimaran_cli.deployment.plan import CONFIG_FILE, ISSUED_FILE, PROFILE, USERS_FOLDER
from trimaran_client.data.values_cluster import Member
from trimaran_diagnostics.member_files import REVOKES, UNREADABLE, Summary, summarize
from trimaran_policy.roles import parse
from trimaran_settings.config_file import REMOVAL_MARK

_EXPIRY: Final = timedelta(days=30)
_FACTS_SHOWN: Final = 3


class LiveState(NamedTuple):
    """`files` has the members that have reported theirs, by ID.

    `unix_time` is the median of the members' clocks, or None if no member has described itself.
    """

    members: Sequence[Member]
    files: Mapping[int, Summary]
    unix_time: float | None = None


class Difference(NamedTuple):
    summary: str
    evidence: str
    next_step: str
    #: Someone has access that was taken away.
    is_critical: bool = False
    #: Copying the directory's files to the member would undo a revocation.
    is_directory_outdated: bool = False


def differences(deployment: Deployment, live: LiveState) -> Iterator[Difference]:
    """In the order in which to fix them: revoking a member that still votes could cost the quorum."""
    entries = {each: each.entry_in(live.members) for each in deployment.listed}
    yield from (_unlisted(deployment, each) for each in live.members if each not in entries.values())
    for member, entry in entries.items():
        yield from _membership(deployment, member, entry)
    for member, entry in entries.items():
        if entry and entry.id in live.files and not (member.is_lost or member.marks):
            yield from _files(member, live.files[entry.id])


def _command(deployment: Deployment, name: str, *words: str) -> str:
    return f"`trimaran cluster {name} {shlex.join([str(deployment.directory), *words])}`"


def _unlisted(deployment: Deployment, entry: Member) -> Difference:
    evidence = f"the cluster lists {entry.id:x} at {', '.join(entry.peer_urls or entry.client_urls)}"
    for removed in deployment.removed:
        if removed.owns(entry):
            step = f"run {_command(deployment, 'remove-member', removed.name)}, and the lines that it prints"
            return Difference(f"{removed.name} was removed, but is a member", evidence, step, is_critical=True)
    has_links = deployment.members[0].transport is not None
    removal = f"run `trimaran member remove {entry.id:x}`" if has_links else "stop it"
    step = f"copy its folder to {deployment.members[0].folder.parent}, or {removal}"
    return Difference(f"the directory lacks the member {entry.name or format(entry.id, 'x')}", evidence, step)


def _membership(deployment: Deployment, member: MemberFolder, entry: Member | None) -> Iterator[Difference]:
    name, config, remove = member.name, member.config, _command(deployment, "remove-member", member.name)
    if REMOVAL_MARK in member.marks and not member.is_lost:
        summary = f"the removal of {name} has not finished"
        yield Difference(summary, f"{member.file} is marked", f"run {remove}", is_critical=entry is not None)
    elif entry is None:
        step = f"start it with `trimaran cluster run {_place(member)}`, or run {remove}"
        yield Difference(f"{name} is not in the cluster", f"{member.file} lists it", step)
    elif member.is_lost:
        source = scp_target(member.host, name)
        copy = f"run `scp -rp {source} {shell_word(member.folder.parent)}`" if member.is_remote else "put it back"
        yield Difference(f"the directory lacks {name}'s folder", f"{member.file} lists it", f"{copy}, or run {remove}")
    elif member.transport and _differ(wanted := config.initial_advertise_peer_urls, entry.peer_urls):
        update = f"`trimaran member update {entry.id:x} --peer-urls {shlex.quote(','.join(wanted))}`"
        step = f"if it has moved, run {update}; otherwise correct {member.file}"
        yield Difference(f"{name} has a different peer URL", _both(wanted, entry.peer_urls), step)
    elif entry.client_urls and _differ(wanted := config.advertise_client_urls or entry.client_urls, entry.client_urls):
        yield Difference(f"{name} has a different client URL", _both(wanted, entry.client_urls), _restart(member))


def _differ(wanted: Iterable[str], found: Iterable[str]) -> bool:
    return set(map(canonical, wanted)) != set(map(canonical, found))


def _both(wanted: Iterable[str], found: Iterable[str]) -> str:
    return f"the directory has {', '.join(wanted)}; the cluster has {', '.join(found)}"


def _place(member: MemberFolder) -> str:
    return shlex.quote(member.name) if member.is_remote else shell_word(member.folder)


def _copy(member: MemberFolder, names: Iterable[str]) -> str:
    return f"`{copy_command(member, (member.folder / name for name in names))}`"


def _restart(member: MemberFolder, *names: str) -> str:
    copy = f"run {_copy(member, [*names, CONFIG_FILE])}; then " if member.is_remote else ""
    return f"{copy}stop it, and start it with `trimaran cluster run {_place(member)}`, or its service"


def _summary(member: MemberFolder) -> Summary:
    with chdir(member.folder):
        return summarize(member.config)


def _files(member: MemberFolder, reported: Summary) -> Iterator[Difference]:
    """Revocations come first, because a newer policy may give a revoked user's name to a successor."""
    for name, facts in sorted(_summary(member).items(), key=lambda each: not _revokes(each[1])):
        if name not in reported:
            evidence = "it was started with other settings"
            yield Difference(f"{member.name} does not use {name}", evidence, _restart(member, name), _revokes(facts))
            continue
        ours, theirs = sorted({*facts} - {*reported[name]}), sorted({*reported[name]} - {*facts})
        sides = ("the file here", ours), (f"the file on {member.host}", theirs)
        evidence = "; ".join(f"only {whose} {', '.join(each[:_FACTS_SHOWN])}" for whose, each in sides if each)
        if _revokes(theirs) or UNREADABLE in ours:
            source = scp_target(member.host, f"{member.name}/{name}")
            step = f"use the current directory, or run `scp {source} {shell_word(member.folder)}`"
            summary = f"the directory's copy of {member.name}'s {name} is outdated or damaged"
            yield Difference(summary, evidence, step, is_directory_outdated=_revokes(theirs))
        elif evidence:
            step = f"run {_copy(member, [name])}" if member.is_remote else _restart(member)
            yield Difference(f"{member.name} has not received {name}", evidence, step, _revokes(ours))


def _revokes(facts: Iterable[str]) -> bool:
    return any(each.startswith(REVOKES) for each in facts)


def problems_within(deployment: Deployment) -> Iterator[Difference]:
    """The problems that show without the cluster. Raises OSError or ValueError."""
    for member in deployment.members:
        damaged = {name: UNREADABLE for name, facts in _summary(member).items() if UNREADABLE in facts}
        if (policy := member.path("policy_file")) and exists(policy):
            try:
                parse(policy.read_bytes())
            except ValueError as error:
                damaged[policy.name] = f"is invalid: {error}"
        for name, reason in damaged.items():
            step = "correct it, or restore it from a copy; a running member uses the version that it last loaded"
            yield Difference(f"{member.name} cannot load {name}", f"{member.folder / name} {reason}", step)
    try:
        yield from _expiring_users(deployment)
    except ValueError as error:
        yield Difference(f"{ISSUED_FILE} is damaged", str(error), "restore it from a copy")


def rejected_root(deployment: Deployment, member: MemberFolder) -> Iterator[Difference]:
    """For a member that has revoked root's certificate."""
    serials = {each.serial_number for _, each in certificates_in(deployment.directory / PROFILE.parent / "root.crt")}
    if not serials & _revoked_clients(deployment):
        copy = f"`scp {scp_target(member.host, f'{member.name}/ca.crl')} {shell_word(member.folder)}`"
        step = f"use the current directory, or run {copy} and {_command(deployment, 'renew', '--rekey', 'root')}"
        step += "; if the member's log gives a reason other than a revocation, fix that, or stop the member meanwhile"
        summary, evidence = f"{member.name} rejects root's certificate", "the directory has not revoked it"
        yield Difference(summary, evidence, step, is_directory_outdated=True)


def _revoked_clients(deployment: Deployment) -> set[int]:
    revoked = set[int]()
    for member in deployment.members:
        with suppress(ValueError):  # `problems_within` reports it
            revoked.update(each.serial_number for _, found in lists_in(member.folder / "ca.crl") for each in found)
    return revoked


def _expiring_users(deployment: Deployment) -> Iterator[Difference]:
    """The members report their own certificates."""
    directory = deployment.directory
    issuers = {each.subject for _, each in certificates_in(directory / PROFILE.parent / "ca.crt")}
    revoked = _revoked_clients(deployment)
    known = list(recorded(directory).values())
    in_profiles = matching(directory, f"{USERS_FOLDER}/*/*.crt", skip_forbidden=True)  # a user may own the folder
    known += [each for path in in_profiles for _, each in certificates_in(path)]
    valid = (each for each in known if each.issuer in issuers and each.serial_number not in revoked)
    for name, newest in newest_by_holder(valid).items():
        if (ends_at := newest.not_valid_after_utc) < datetime.now(UTC) + _EXPIRY:
            evidence, step = f"it is valid until {ends_at:%Y-%m-%d}", f"run {_command(deployment, 'renew')}"
            yield Difference(f"the certificate of the user {name} must be renewed", evidence, step)
