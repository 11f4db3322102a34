"""`trimaran cluster add-user`, `remove-user` and `renew`. They only change files, which members reload."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
import tomlkit

from trimaran.api.policy import TASK_PREFIX
from trimaran.disk.listing import matching
from trimaran.file_status import exists
from trimaran_cli.deployment.certificates import CLIENT
from trimaran_cli.deployment.changes import Changes, directory_argument, dry_run_flag
from trimaran_cli.deployment.comparison import compared
from trimaran_cli.deployment.contents import pair, profile, uses_tls
from trimaran_cli.deployment.credentials import CLIENTS, PEERS, Credentials, loose_certificate
from trimaran_cli.deployment.directory import shell_word
from trimaran_cli.deployment.existing import Deployment, endpoints_for_users
from trimaran_cli.deployment.issued import certificates_in, holder_of
from trimaran_cli.deployment.plan import PROFILE, USERS_FOLDER, parse_name, require_distinct
from trimaran_policy.roles import parse


def _user_name(text: str) -> str:
    if text in ("root", f"{TASK_PREFIX}backup", "ca"):  # the last would be the name of the CA's file
        raise ValueError(f"the name {text} is reserved")
    parse_name(text.removeprefix(TASK_PREFIX))
    return text


@click.command("add-user")
@directory_argument
@click.argument("name", type=_user_name)
@click.option(
    "--prefix", "prefixes", multiple=True, show_default="NAME/", help="Keys that the user may use. Can be repeated."
)
@click.option(
    "--read-prefix", "read_prefixes", multiple=True, help="Keys that the user may only read. Can be repeated."
)
@click.option("--read-only", is_flag=True, help="Allow only reads of these keys.")
@click.option("--role", help="Give the user this existing role of the policy instead, such as root.")
@dry_run_flag
def add_user(
    directory: Path,
    name: str,
    prefixes: Sequence[str],
    read_prefixes: Sequence[str],
    read_only: bool,
    role: str | None,
    dry_run: bool,
) -> None:
    """Create a user with a certificate, a client profile and a role.

    The profile is DIRECTORY/users/NAME. An existing user keeps the certificate, and the new prefixes replace the old ones.
    The user of a task, task:NAME, gets only the role.
    """
    if role is not None and (prefixes or read_prefixes or read_only):
        raise click.UsageError("--role cannot be combined with --prefix, --read-prefix or --read-only")
    if not (prefixes or read_prefixes):
        prefixes = [f"{name.removeprefix(TASK_PREFIX)}/"]
    granted = {"read": [*prefixes, *read_prefixes]} if read_only else {"readwrite": prefixes, "read": read_prefixes}
    with compared(directory) as deployment:
        changes, folder = Changes(deployment), _folder_of(deployment, name)
        if has_profile := not name.startswith(TASK_PREFIX):
            _plan_profile(changes, deployment, name)
        policies, held = _policies(deployment, name)
        if role is not None:
            changes.edit(policies, partial(_join_role, name, role), f"give {name} the role {role}")
        else:
            grants = [f"{access} access to {', '.join(map(repr, keys))}" for access, keys in granted.items() if keys]
            changes.edit(policies, partial(_set_own_role, name, granted), f"give {name} {' and '.join(grants)}")
        if kept := sorted(held - {role or _own_role(name)}):
            changes.notes.append(f"Warning: {name} also keeps these roles: {', '.join(kept)}.")
        connecting = f" Then connect with: . {shell_word(folder / PROFILE.name)}" if has_profile else ""
        changes.notes.append(f"Members load the policy within seconds.{connecting}")
        changes.apply(dry_run=dry_run)


def _folder_of(deployment: Deployment, name: str) -> Path:
    """On a file system that ignores case, the path may lead to another user's folder."""
    if name == "root":
        return deployment.directory / PROFILE.parent
    folder = deployment.directory / USERS_FOLDER / name
    require_distinct(name, (holder_of(each) or "" for _, each in certificates_in(folder / f"{name}.crt")))
    return folder


def _plan_profile(changes: Changes, deployment: Deployment, name: str) -> None:
    credentials, folder = Credentials(deployment, CLIENTS), _folder_of(deployment, name)
    certificate, holders = folder / f"{name}.crt", credentials.holders()
    if credentials.is_revoked(certificate):
        raise click.ClickException(
            f"{name}'s certificate is revoked: first repeat `trimaran cluster remove-user`, or `renew --rekey`"
        )
    if name not in holders:
        require_distinct(name, {"root", "ca", *holders, *(path.name for path in matching(folder.parent, "*"))})
    elif not exists(certificate):
        command = f"trimaran cluster renew {shell_word(deployment.directory)} --rekey {name}"
        changes.notes.append(f"{name}'s earlier key stays valid. To revoke it: {command}")
    credentials.resend_revocations(changes, name)
    files = _profile_files(deployment, credentials, name)
    if not exists(certificate):
        files |= _issue(changes, credentials, folder, name)
        _retire_key(changes, folder, name)
    changes.write(files, f"write {name}'s profile")


def _plan_new_key(changes: Changes, deployment: Deployment, name: str) -> None:
    credentials, folder = Credentials(deployment, CLIENTS), _folder_of(deployment, name)
    if name not in credentials.holders() | {"root"}:
        raise click.ClickException(f"{name} has no certificate to replace: use `trimaran cluster add-user`")
    files = {path: text for path, text in _profile_files(deployment, credentials, name).items() if not exists(path)}
    files |= _issue(changes, credentials, folder, name)
    _plan_revocation(changes, deployment, credentials, name)
    _retire_key(changes, folder, name)
    changes.write(files, f"write {name}'s profile")


def _profile_files(deployment: Deployment, credentials: Credentials, name: str) -> dict[Path, str]:
    folder = _folder_of(deployment, name)
    endpoints = deployment.endpoints if name == "root" else endpoints_for_users(deployment.listed)
    return {
        folder / "ca.crt": credentials.authority.own.certificate,
        folder / PROFILE.name: profile(folder, name, endpoints),
    }


def _issue(changes: Changes, credentials: Credentials, folder: Path, name: str) -> dict[Path, str]:
    issued = credentials.authority.issue(name, [CLIENT])
    credentials.record(changes, [issued.certificate])
    return pair(folder / name, issued)


def _retire_key(changes: Changes, folder: Path, name: str) -> None:
    if exists(key := folder / f"{name}.key"):
        changes.retire(key)


def _plan_revocation(changes: Changes, deployment: Deployment, credentials: Credentials, name: str) -> None:
    credentials.revoke(changes, name, deployment.members)
    if any(holder_of(each) == name for _, each in certificates_in(loose_certificate(deployment, name))):
        changes.retire(loose_certificate(deployment, name))


def _policies(deployment: Deployment, user: str) -> tuple[list[Path], set[str]]:
    """The validated policy files, and the roles that the user has in any of them."""
    paths, held = [], set[str]()
    for each in deployment.members:
        if (path := each.path("policy_file")) is None or "policy" not in each.config.authorization:
            raise click.ClickException(f"{each.file} uses no policy file: manage its users with `trimaran user`")
        try:
            held |= {role.name for role in parse(path.read_bytes()) if user in role.users}
        except ValueError as error:
            raise click.ClickException(f"{path}: {error}") from error
        paths.append(path)
    return paths, held


def _own_role(name: str) -> str:
    return f"user-{name}"


def _set_own_role(name: str, granted: Mapping[str, Sequence[str]], policy: Any) -> None:
    rules = tomlkit.array()
    rules.extend({"prefix": each, "access": access} for access, prefixes in granted.items() for each in prefixes)
    if _own_role(name) not in policy["roles"]:
        policy["roles"][_own_role(name)] = {"users": [name]}
    policy["roles"][_own_role(name)]["allow"] = rules
    _join_role(name, _own_role(name), policy)
    parse(policy.as_string().encode())


def _join_role(name: str, role: str, policy: Any) -> None:
    if role not in policy["roles"]:
        raise click.ClickException(f"the policy has no role {role!r}; its roles are {', '.join(policy['roles'])}")
    if name not in (users := policy["roles"][role].get("users", [])):
        policy["roles"][role]["users"] = [*users, name]


@click.command("remove-user")
@directory_argument
@click.argument("name", type=_user_name)
@dry_run_flag
def remove_user(directory: Path, name: str, dry_run: bool) -> None:
    """Take a user out of all roles, and revoke the user's certificates."""
    with compared(directory) as deployment:
        changes, credentials = Changes(deployment), Credentials(deployment, CLIENTS)
        policies, held = _policies(deployment, name)
        if not credentials.serial_numbers_of(name):
            if not held:
                raise click.ClickException(f"there is no user {name} in {directory}")
            if not name.startswith(TASK_PREFIX):
                changes.notes.append(
                    f"Warning: no certificate was revoked. Copy {name}'s to {directory}, and repeat this."
                )
        if deployment.members[0].config.client_tls.client_cert_optional:
            changes.notes.append(
                f"Next: revoke {name}'s tokens and password where they come from. They keep the roles of all authenticated users."
            )
        _plan_revocation(changes, deployment, credentials, name)
        changes.edit(policies, partial(_leave_roles, name), f"take {name} out of all roles")
        if exists(folder := _folder_of(deployment, name)):
            changes.retire(folder)
        changes.apply(dry_run=dry_run)


def _leave_roles(name: str, policy: Any) -> None:
    """Except those that only deny: a certificate that was not revoked still has the roles of all authenticated users."""
    for title, role in list(policy["roles"].items()):
        if title == _own_role(name) and role.get("users") == [name] and role.keys() == {"users", "allow"}:
            del policy["roles"][title]
        elif name in role.get("users", ()) and (role.get("allow") or role.get("admin")):
            role["users"] = [each for each in role["users"] if each != name]


@click.command()
@directory_argument
@click.option(
    "--rekey",
    "user",
    type=parse_name,
    metavar="USER",
    help="Instead, give this user or root a new key, and revoke all earlier certificates.",
)
@dry_run_flag
def renew(directory: Path, user: str | None, dry_run: bool) -> None:
    """Renew the certificates of all members and users in DIRECTORY.

    Their keys stay the same, and the old certificates stay valid until they expire. No member needs a restart.
    """
    with compared(directory) as deployment:
        changes = Changes(deployment)
        if user is not None:
            _plan_new_key(changes, deployment, user)
        else:
            for side in (CLIENTS, PEERS) if uses_tls(deployment.members[0].transport) else (CLIENTS,):
                Credentials(deployment, side).renew(changes)
            if unknown := sorted(_policy_users(deployment) - Credentials(deployment, CLIENTS).holders()):
                changes.notes.append(f"These users of the policy have no certificate to renew: {', '.join(unknown)}.")
        changes.notes.append("Copy the renewed profiles to the clients that have their own copies.")
        changes.apply(dry_run=dry_run)


def _policy_users(deployment: Deployment) -> set[str]:
    users = set[str]()
    for path in filter(None, (each.path("policy_file") for each in deployment.members)):
        with suppress(OSError, ValueError):  # the comparison reports that, and it must not prevent a renewal
            users.update(user for role in parse(path.read_bytes()) for user in role.users)
    return {user for user in users if not user.startswith(TASK_PREFIX)}
