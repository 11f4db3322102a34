"""`trimaran encryption status` and `reencrypt`: the steps of a key rotation that involve the whole cluster."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran_cli.ctl.calls import members_of
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.member_keys import reason_of, report_of, rewrite_state
from trimaran_cli.ctl.printer import Table, emit, show_json, show_table, unsupported
from trimaran_cli.ctl.progress import working
from trimaran_cli.ctl.session import run
from trimaran_client.remote.connecting import RemoteClient
from trimaran_support.key_report import KeyReport

_COLUMNS = ("ID", "NAME", "ACTIVE", "HAS", "NEEDS", "PROBLEM")


class MemberKeys(NamedTuple):
    """`error` is why there is no report, or why the re-encryption failed."""

    member: pb.Member
    report: KeyReport = KeyReport()
    error: str = ""

    @property
    def label(self) -> str:
        return self.member.name or f"{self.member.ID:x}"

    @property
    def is_at_risk(self) -> bool:
        return bool(self.error or self.report.file_problem or self.report.missing)

    @property
    def problem(self) -> str:
        report = self.report
        if self.error or report.file_problem:
            return self.error or report.file_problem
        if report.missing:
            return f"cannot restart: its key file lacks {' '.join(report.missing)}"
        return "" if report.active else "not encrypted"


@command("status")
def status(settings: Settings, words: tuple[str, ...]) -> None:
    """Show, for every member, the keys that it has and those that its data needs.

    The exit status is 1 if a member is unreachable, is not encrypted, or could not restart with its key file.
    """
    _check_usage(settings, words)
    found = run(settings, _survey)
    _show(settings, found)
    _refuse([each for each in found if each.problem])


@command("reencrypt")
def reencrypt(settings: Settings, words: tuple[str, ...]) -> None:
    """Re-encrypt every member's data with its active key, one at a time, and show which keys can be removed.

    This includes embedded members and learners. It is safe to repeat.
    """
    _check_usage(settings, words)

    async def work(client: RemoteClient) -> list[MemberKeys]:
        encrypted = [each for each in await _survey(client) if each.report.active]
        failures: dict[int, str] = {}
        await _rewrite(client, _to_rewrite(encrypted), failures)
        if not failures and any(each.report.has_shared_log for each in encrypted):
            # The new snapshot does not re-encrypt the state caches of the other members.
            await _rewrite(client, [each for each in await _survey(client) if len(each.report.needed) > 1], failures)
        return [each._replace(error=failures.get(each.member.ID, each.error)) for each in await _survey(client)]

    found = run(settings, work)
    _show(settings, found)
    _refuse([each for each in found if each.is_at_risk])
    if behind := [each.label for each in found if len(each.report.needed) > 1]:
        raise Failed(
            f"older keys are still needed by {', '.join(behind)}",
            next_step="activate the new key on every member, and run this command again",
        )


async def _rewrite(client: RemoteClient, members: list[MemberKeys], failures: dict[int, str]) -> None:
    for each in members:
        try:
            with working(f"re-encrypting {each.label}"):
                await rewrite_state(client, each.member.ID)
        except ApiError as error:
            failures[each.member.ID] = reason_of(error)


def _to_rewrite(encrypted: list[MemberKeys]) -> list[MemberKeys]:
    """The member with the newest key saves the snapshot of a shared log for all. The others then follow it."""
    if any(each.report.has_shared_log for each in encrypted):
        return [min(encrypted, key=lambda each: len(each.report.upcoming))]
    return encrypted


def _check_usage(settings: Settings, words: tuple[str, ...]) -> None:
    if words:
        bad_args("this command takes no arguments: it asks the cluster at --endpoints")
    if settings.write_out not in ("simple", "table", "json"):
        raise unsupported(settings.write_out)


async def _survey(client: RemoteClient) -> list[MemberKeys]:
    try:
        await report_of(client)
    except ApiError as error:
        if error.code == StatusCode.UNIMPLEMENTED:
            raise Failed("the server does not report its keys: it is etcd, or an older trimaran") from error
        raise
    members = sorted(await members_of(client), key=lambda member: (member.name, member.ID))
    found = [await _keys_of(client, member) for member in members]
    if len({each.report.snapshot_index for each in found}) > 1:  # being asked tells them of the newest snapshot
        found = [each if each.error else await _keys_of(client, each.member) for each in found]
    if not any(each.report.active or each.error for each in found):
        raise Failed("no member of this cluster is encrypted", next_step="see docs/encryption.md")
    return found


async def _keys_of(client: RemoteClient, member: pb.Member) -> MemberKeys:
    try:
        return MemberKeys(member, await report_of(client, member.ID))
    except ApiError as error:
        return MemberKeys(member, error=reason_of(error))


def unneeded_keys(found: Sequence[MemberKeys]) -> list[str]:
    """The older keys that some member has and none needs. None while a member is at risk: it may need any."""
    if any(each.is_at_risk for each in found):
        return []
    needed = {key for each in found for key in (*each.report.needed, *each.report.upcoming)}
    return sorted({key for each in found for key in each.report.in_file} - needed)


def _show(settings: Settings, found: Sequence[MemberKeys]) -> None:
    rows: list[dict[str, Any]] = [
        {
            "id": f"{each.member.ID:x}",
            "name": each.member.name,
            "active": each.report.active,
            "has": list(each.report.in_file),
            "needs": list(each.report.needed),
            "problem": each.problem,
        }
        for each in found
    ]
    unneeded = unneeded_keys(found)
    if settings.write_out == "json":
        show_json({"members": rows, "unneeded": unneeded})
        return
    cells = [[value if isinstance(value, str) else " ".join(value) for value in row.values()] for row in rows]
    show_table(Table(_COLUMNS, cells))
    emit([f"No member needs key {key}." for key in unneeded])
    for key in sorted({key for each in found for key in each.report.upcoming}):
        waiting = ", ".join(each.label for each in found if key in each.report.upcoming)
        emit([f"Key {key} is not activated yet on {waiting}."])


def _refuse(troubled: Sequence[MemberKeys]) -> None:
    if troubled:
        problems = "; ".join(f"{each.label}: {each.problem}" for each in troubled)
        raise Failed(problems, next_step="remove no key until this is fixed: see docs/encryption.md")
