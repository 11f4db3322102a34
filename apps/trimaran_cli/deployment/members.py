"""`trimaran cluster add-member`, `remove-member` and `replace-member`.

A member's file is the first record of its addition, and its folder the last thing to go at its removal. All else is
derived from those and from the running cluster, so an interrupted command continues when it is repeated.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from trimaran.api.gotext import escaped
from trimaran.disk.listing import matching, names_in
from trimaran.file_status import exists, is_file
from trimaran_cli.deployment.changes import (
    Changes,
    copy_command,
    directory_argument,
    dry_run_flag,
    mark,
    scp_target,
    write_all,
)
from trimaran_cli.deployment.commands import require_free_ports
from trimaran_cli.deployment.comparison import connected
from trimaran_cli.deployment.contents import endpoints_line, member_table, own_keys, peer_certificates, uses_tls
from trimaran_cli.deployment.credentials import CLIENTS, PEERS, Credentials
from trimaran_cli.deployment.differences import LiveState
from trimaran_cli.deployment.directory import INCOMPLETE, read_text, shell_word
from trimaran_cli.deployment.existing import Deployment, MemberFolder, endpoints_for_users, read_toml
from trimaran_cli.deployment.inheriting import inherit
from trimaran_cli.deployment.live import LiveCluster, wait_until
from trimaran_cli.deployment.plan import (
    CA_FOLDER,
    CONFIG_FILE,
    HOSTS_FOLDER,
    ISSUED_FILE,
    PROFILE,
    REMOVED_FOLDER,
    RESTORED_FOLDER,
    USERS_FOLDER,
    Member,
    parse_host,
    parse_name,
    require_distinct,
)
from trimaran_cli.deployment.runner import has_runner
from trimaran_diagnostics.member_files import REVOKES, Summary
from trimaran_nacl.keys import SCHEME as NACL
from trimaran_nacl.keys import key_in
from trimaran_settings.config_file import REMOVAL_MARK
from trimaran_support import revoked_keys

_RESERVED: Final = (
    "backup",
    CONFIG_FILE,
    INCOMPLETE,
    str(RESTORED_FOLDER),
    *map(str, (CA_FOLDER, ISSUED_FILE, HOSTS_FOLDER, PROFILE.parent, REMOVED_FOLDER, USERS_FOLDER)),
)
#: In a new member's folder: the name of the member that it replaces.
_REPLACES: Final = "replaces"
_host_flag = click.option(
    "--host", type=parse_host, metavar="HOST", help="DNS name or IP address of the new member's machine."
)
_port_flag = click.option(
    "--port",
    type=click.IntRange(1, 65_000),
    show_default="after the other members on its machine",
    help="Client port of the new member; its peer port is the next.",
)


@click.command("add-member")
@directory_argument
@click.argument("name", type=parse_name)
@_host_flag
@_port_flag
@dry_run_flag
def add_member(directory: Path, name: str, host: str | None, port: int | None, dry_run: bool) -> None:
    """Add a member to the running cluster, with the settings of the others.

    It joins as a learner, and votes once it has caught up. On this machine, `trimaran cluster run` starts it.
    """
    with connected(directory) as (deployment, cluster):
        joining = _placed(deployment, name, host, port)
        _require_locked_out(deployment, cluster.compared, name)
        _add(deployment, cluster, joining, dry_run=dry_run)


@click.command("remove-member")
@directory_argument
@click.argument("name", type=parse_name)
@dry_run_flag
def remove_member(directory: Path, name: str, dry_run: bool) -> None:
    """Remove a member from the running cluster, and revoke its certificate.

    Its folder, with its data and keys, moves to DIRECTORY/removed.
    """
    with connected(directory) as (deployment, cluster):
        _remove(deployment, cluster, _leaving(deployment, name), dry_run=dry_run)


@click.command("replace-member")
@directory_argument
@click.argument("old", type=parse_name)
@click.argument("new", type=parse_name)
@_host_flag
@_port_flag
@dry_run_flag
def replace_member(directory: Path, old: str, new: str, host: str | None, port: int | None, dry_run: bool) -> None:
    """Replace the member OLD with a new one, named NEW.

    A member that is down is removed first. One that works is removed only once the new one votes.
    """
    if old == new:
        raise click.UsageError("NEW must be another name; a member that has only lost its data rejoins when it starts")
    with connected(directory) as (deployment, cluster):
        leaving = _leaving(deployment, old)
        joining = replace(_placed(deployment, new, host, port), is_tiebreaker=leaving.config.tiebreaker)
        record = joining.folder / _REPLACES
        if deployment.member(new) and not (exists(record) and read_text(record) == old):
            raise click.ClickException(f"{new} is already a member: choose a new name, or use remove-member")
        if not deployment.member(new):
            _require_unused(cluster, joining)  # before OLD is removed
        is_down = not cluster.is_serving(leaving)
        _require_locked_out(deployment, cluster.compared, new, leaving if is_down else None)
        if is_down:
            _remove(deployment, cluster, leaving, dry_run=dry_run)
            _add(Deployment(directory), cluster, joining, replaces=old, dry_run=dry_run)
        elif _add(deployment, cluster, joining, replaces=old, dry_run=dry_run):
            _remove(Deployment(directory), cluster, leaving, dry_run=dry_run)
        else:
            raise click.ClickException(f"{old} is still a member: start {new}, and then repeat this command")


def _placed(deployment: Deployment, name: str, host: str | None, port: int | None) -> Member:
    if begun := deployment.member(name):
        if host not in (None, begun.host) or port not in (None, begun.ports[0]):
            raise click.ClickException(f"there is already a member {name}, at {begun.client_url}")
        return Member(name, begun.folder, begun.host, begun.ports[0])
    require_distinct(name, [*_RESERVED, *(each.name for each in deployment.listed)])
    first = deployment.members[0]
    if first.is_remote != (host is not None):
        raise click.UsageError(
            "pass the new member's --host" if host is None else "--host needs a cluster from `cluster init --hosts`"
        )
    folder, host = first.folder.parent / name, host or first.host
    if name in _RESERVED or name in deployment.lost or _has_other_contents(folder):
        raise click.ClickException(f"{folder} is reserved, or is in use: choose another name")
    used = {port for each in deployment.listed if each.host == host for port in (*each.ports, each.ports[0] + 1)}
    member = Member(name, folder, host, port or (max(used) + 1 if used else first.ports[0]))
    if used & {member.client_port, member.peer_port}:
        raise click.ClickException(f"another member on {host} has port {member.client_port} or {member.peer_port}")
    if not first.is_remote:
        require_free_ports([member])
    return member


def _has_other_contents(folder: Path) -> bool:
    """Other than what an interrupted addition leaves, which begins with the CA's files."""
    names = names_in(folder) if exists(folder) else []
    return bool(names) and (not any(name.startswith("ca.cr") for name in names) or exists(folder / "data/format"))


def _add(deployment: Deployment, cluster: LiveCluster, member: Member, *, dry_run: bool, replaces: str = "") -> bool:
    """Returns False if the operator has yet to start it."""
    changes, name, begun = Changes(deployment, leaving=replaces), member.name, deployment.member(member.name)
    others = [each for each in deployment.members if each.name != name]
    if begun and REMOVAL_MARK in begun.marks:
        raise click.ClickException(f"the removal of {name} has not finished: repeat that command first")
    if not begun:
        _require_unused(cluster, member)
    table = (
        read_toml(begun.file)["members"][name].unwrap()
        if begun
        else _plan_folder(changes, deployment, member, replaces)
    )
    changes.edit([each.file for each in others], lambda file: file["members"].setdefault(name, table), f"list {name}")
    plan_profiles(changes, deployment, deployment.without(name), table)
    if deployment.members[0].transport:
        changes.step(f"allow {name} to join", partial(cluster.lift_ban, name))
    if deployment.members[0].transport and not (begun and begun.entry_in(cluster.compared.members)):
        changes.step(f"add {name} to the cluster, as a learner", lambda: cluster.add(MemberFolder(member.folder)))
    changes.apply(dry_run=dry_run)
    return dry_run or _wait_for_start(deployment, cluster, MemberFolder(member.folder))


def _require_unused(cluster: LiveCluster, member: Member) -> None:
    """A member that the directory lacks would be mistaken for the new one."""
    if any(each.name == member.name for each in cluster.compared.members):
        raise click.ClickException(f"the cluster already has a member {member.name}: remove it, or choose another name")


def _require_locked_out(
    deployment: Deployment, live: LiveState, name: str, leaving: MemberFolder | None = None
) -> None:
    """Adding a name again lifts its ban. Then only its revocation keeps out the earlier member's machine."""
    first, was_removed = deployment.members[0], any(each.name == name for each in deployment.removed)
    is_taken = any(each.name == name for each in live.members) or deployment.member(name)
    if is_taken or not (was_removed and first.is_remote and first.transport):
        return
    if uses_tls(first.transport) or first.transport.name == NACL:
        needed = _revocations_of(deployment, name)
        gone = leaving and leaving.entry_in(live.members, deployment.without(leaving.name))
        for entry in (each for each in live.members if each is not gone):
            if problem := _revocation_problem(entry.name or f"member {entry.id:x}", live.files.get(entry.id), needed):
                raise click.ClickException(escaped(f"choose another name: the earlier {name} could return, {problem}"))
    click.echo(f"Warning: this lifts the ban on {name}, so make sure that its earlier machine stays stopped.", err=True)


def _revocations_of(deployment: Deployment, name: str) -> set[str]:
    """What a member reports once it rejects every known certificate or key of this name."""
    if uses_tls(deployment.members[0].transport):
        return {f"{REVOKES}{serial:x}" for serial in Credentials(deployment, PEERS).serial_numbers_of(name)}
    return {REVOKES + key.hex() for url in _earlier_urls(deployment, name) if (key := key_in(url))}


def _earlier_urls(deployment: Deployment, name: str) -> list[str]:
    return [url for each in deployment.removed if each.name == name for url in each.config.initial_advertise_peer_urls]


def _revocation_problem(member: str, reported: Summary | None, needed: set[str]) -> str:
    if not needed:
        return "because its certificate or key is unknown"
    if reported is None:
        return f"because {member} has not reported its revocations. Otherwise, first start, upgrade or remove {member}"
    if needed.difference(*reported.values()):
        return f"because {member} lacks its revocation. Otherwise, repeat its removal, and follow `trimaran doctor`"
    return ""


def _plan_folder(changes: Changes, deployment: Deployment, member: Member, replaces: str) -> dict[str, Any]:
    """A copy of another member's settings, with new keys. Returns its table."""
    if disagreement := deployment.disagreement():
        raise click.ClickException(f"cannot choose the files for {member.name}: {disagreement}")
    model = min(deployment.members, key=lambda each: bool(each.marks))
    peers = Credentials(deployment, PEERS).authority if uses_tls(model.transport) else None
    keys, public_key = own_keys(member, Credentials(deployment, CLIENTS).authority, peers, model.transport)
    if peers:
        Credentials(deployment, PEERS).record(changes, peer_certificates(keys))
    table, (file, warnings) = member_table(member, model.transport, public_key), inherit(deployment, model, member)
    changes.notes.extend(f"Warning: check {member.folder / CONFIG_FILE}: {each}." for each in warnings)
    file["name"], file["members"][member.name] = member.name, table
    text = file.as_string()
    keys |= {member.folder / _REPLACES: replaces} if replaces else {}
    named = [
        path
        for path in [model.folder / "ca.crt", *sorted(model.folder.iterdir())]
        if is_file(path) and (path.name in text or path.name == revoked_keys.FILE_NAME)
    ]
    shared = [path for path in named if path not in (model.file, model.path("audit_log")) and path.suffix != ".log"]
    files = {member.folder / path.name: read_text(path) for path in shared} | keys | {member.folder / CONFIG_FILE: text}
    if exists(member.folder):
        changes.retire(member.folder)
    changes.step(f"create {changes.shown(member.folder)}, for {table['client-urls']}", partial(write_all, files))
    return table


def _wait_for_start(deployment: Deployment, cluster: LiveCluster, member: MemberFolder) -> bool:
    folder = shell_word(member.folder)
    if member.is_listening or (not deployment.members[0].is_remote and has_runner(deployment.directory)):
        wait_until(partial(cluster.is_serving, member), f"{member.name} to catch up; its log shows the progress")
        click.echo(f"{member.name} is a member, and serves clients on {member.client_url}.")
        return True
    if deployment.members[0].is_remote:
        click.echo(f"Next: scp -rp {folder} {scp_target(member.host)}\nThen, there: trimaran cluster run {member.name}")
    else:
        click.echo(f"Next: trimaran cluster run {folder}\nOr start the program that embeds it.")
    return False


def _leaving(deployment: Deployment, name: str) -> MemberFolder:
    """Possibly one whose removal has finished."""
    if member := deployment.member(name) or deployment.lost.get(name):
        return member
    if member := next((each for each in deployment.removed if each.name == name), None):
        return member
    raise click.ClickException(
        f"there is no member {name}; the members are {', '.join(each.name for each in deployment.members)}"
    )


def _remove(deployment: Deployment, cluster: LiveCluster, member: MemberFolder, *, dry_run: bool) -> None:
    changes, name, transport = Changes(deployment), member.name, member.transport
    others, is_present = [each for each in deployment.members if each.name != name], deployment.member(name) is not None
    if not dry_run and not (others and any(map(cluster.is_serving, deployment.without(name)))):
        raise click.ClickException(f"{name} cannot be removed, because no other member is serving")
    entry = member.entry_in(cluster.compared.members, deployment.without(name))
    remove = partial(cluster.remove, member, deployment.without(name))
    if transport:  # the ban comes second, so that a member whose removal is refused can still recover from data loss
        if entry:
            changes.step(f"remove {name} from the cluster", remove)
        changes.step(f"ban {name} from rejoining", partial(cluster.ban, name))
    folder = changes.retire_lost(member) if member.is_lost else member.folder
    if is_present:
        changes.step(f"keep {name} from starting again", partial(mark, member, REMOVAL_MARK))
    if (is_present or member.is_lost) and not member.is_remote:  # it needs its folder to complete its backup
        what = f"{name} to stop" + (
            "" if is_present and has_runner(deployment.directory) else "; stop its service or program"
        )
        changes.step(f"wait for {name} to stop", partial(wait_until, lambda: not member.is_running, what))
    if transport:
        changes.step(f"check that {name} has not rejoined", remove)
    if uses_tls(transport) and others:
        (credentials := Credentials(deployment, PEERS)).revoke(changes, name, others)
        if not credentials.serial_numbers_of(name):
            changes.notes.append(
                f"Warning: {name}'s peer.crt was not found, so it stays valid. If you have a copy, put it in "
                f"{deployment.directory}, and repeat this."
            )
        if transport and transport.name != "tls":
            changes.notes.append(
                f"The transport {transport.name} may ignore certificates: check that it keeps {name}'s machine out."
            )
    elif transport and transport.name == NACL and all(map(_has_key_in_folder, others)):
        urls = [*member.config.initial_advertise_peer_urls, *(entry.peer_urls if entry else ())]
        _revoke_keys(changes, name, [*urls, *_earlier_urls(deployment, name)], others)
    elif transport and transport.keys:
        changes.notes.append(f"Restart the members one at a time: until then, {name}'s key can join again.")
    changes.edit([each.file for each in others], lambda file: file["members"].pop(name, None), f"unlist {name}")
    plan_profiles(changes, deployment, deployment.without(name))
    folder = changes.retire(member.folder) if is_present else folder
    if deployment.members[0].is_remote:
        changes.notes.append(stopping_advice(member, folder))
    if not transport or "encrypted" in member.config.wrappers:
        changes.notes.append(
            f"If {name} was compromised, also change any database password or encryption key that it had."
        )
    changes.apply(dry_run=dry_run)
    if entry and not (transport or is_present or member.is_lost or dry_run) and member.is_listening:
        raise click.ClickException(f"{name} is still a member: stop it, or change the database's password")


def _has_key_in_folder(member: MemberFolder) -> bool:
    """The transport reads its revocations from the folder of its key."""
    return exists(member.folder / "nacl.key")


def _revoke_keys(changes: Changes, name: str, urls: Sequence[str], members: Sequence[MemberFolder]) -> None:
    paths = [each.folder / revoked_keys.FILE_NAME for each in members]
    keys = {key.hex() for url in urls if (key := key_in(url))}.union(*map(revoked_keys.read_revoked_keys, paths))
    changes.write(dict.fromkeys(paths, "".join(f"{key}\n" for key in sorted(keys))), f"revoke {name}'s key")


def stopping_advice(member: MemberFolder, retired: Path) -> str:
    copy = copy_command(member, [retired / CONFIG_FILE])
    return f"If {member.name}'s machine still exists, stop the member, and keep it from starting:\n  {copy}"


def plan_profiles(
    changes: Changes, deployment: Deployment, members: Sequence[MemberFolder], joining: Mapping[str, Any] | None = None
) -> None:
    """List these members in all profiles. `joining` is the table of one more."""
    for_root, for_users = [each.client_url for each in members], endpoints_for_users(members)
    if joining:
        for_root.append(joining["client-urls"])
        if not joining.get("tiebreaker"):
            for_users.append(joining["client-urls"])
    lists = dict.fromkeys(matching(deployment.directory, str(PROFILE)), for_root)
    of_users = matching(deployment.directory, f"{USERS_FOLDER}/*/{PROFILE.name}", skip_forbidden=True)
    lists |= dict.fromkeys(of_users, for_users)
    texts = {
        path: re.sub("(?m)^export ETCDCTL_ENDPOINTS=.*", endpoints_line(endpoints), read_text(path))
        for path, endpoints in lists.items()
    }
    changes.write(texts, "update the endpoints")
