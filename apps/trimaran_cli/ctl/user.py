"""`trimaran user`: manages users, their passwords and roles. Passwords are read without echo."""

from __future__ import annotations

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import ask, call
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, show
from trimaran_cli.ctl.role import role_lines
from trimaran_cli.ctl.stdin import input_lines, prompt_password
from trimaran_cli.ctl.stored_roles import ask_and_warn, run_and_warn
from trimaran_client.remote.connecting import RemoteClient

_interactive = flag(
    "--interactive", default=True, help="Prompt for the password; if false, read it from standard input."
)


@click.group(cls=CtlGroup)
def user() -> None:
    """Manage users."""


@command("add", words="NAME[:PASSWORD]")
@_interactive
@click.option("--new-user-password", default="", help="Password of the new user.")
@flag("--no-password", help="Create the user without a password, for certificate, htpasswd or OIDC login.")
def add(settings: Settings, words: tuple[str, ...], **flags: bool | str) -> None:
    """Add a user."""
    if len(words) != 1:
        bad_args("user add command requires user name as its argument")
    name, password = words[0], ""
    if not flags["no_password"]:
        name, password = _named(words[0], str(flags["new_user_password"]), bool(flags["interactive"]))
    options = pb.UserAddOptions(no_password=bool(flags["no_password"]))
    request = pb.AuthUserAddRequest(name=name, password=password, options=options)
    response = ask_and_warn(settings, "Auth/UserAdd", request, pb.AuthUserAddResponse)
    show(settings, response, lambda: [f"User {name} created"])


def _named(word: str, given: str, interactive: bool) -> tuple[str, str]:
    if given:
        return word, given
    name, colon, written = word.partition(":")
    if not colon:
        return word, new_password(word, interactive)
    if not name:
        bad_args("empty user name is not allowed")
    return name, written


def new_password(name: str, interactive: bool) -> str:
    """Prompt twice for the password, without echo, or read the first word of standard input."""
    if not interactive:
        words = next(input_lines(), "").split()
        return words[0] if words else ""
    password: str = _prompt(f"Password of {name}: ")
    if not password:
        bad_args("empty password")
    if _prompt(f"Type password of {name} again for confirmation: ") != password:
        bad_args("given passwords are different")
    return password


def _prompt(question: str) -> str:
    try:
        return prompt_password(question, default="", suffix="")
    except click.Abort:
        bad_args("failed to ask password: pass it on standard input with --interactive=false")


@command("delete", words="NAME")
def delete(settings: Settings, words: tuple[str, ...]) -> None:
    """Delete a user."""
    if len(words) != 1:
        bad_args("user delete command requires user name as its argument")
    name = words[0]
    response = ask_and_warn(settings, "Auth/UserDelete", pb.AuthUserDeleteRequest(name=name), pb.AuthUserDeleteResponse)
    show(settings, response, lambda: [f"User {name} deleted"])


@command("get", words="NAME")
@flag("--detail", help="Also print the permissions of the user's roles.")
def get(settings: Settings, words: tuple[str, ...], detail: bool) -> None:
    """Show the roles of a user."""
    if len(words) != 1:
        bad_args("user get command requires user name as its argument")
    name = words[0]

    async def work(client: RemoteClient) -> tuple[pb.AuthUserGetResponse, list[pb.AuthRoleGetResponse]]:
        response = await call(client, "Auth/UserGet", pb.AuthUserGetRequest(name=name), pb.AuthUserGetResponse)
        roles = [
            await call(client, "Auth/RoleGet", pb.AuthRoleGetRequest(role=role), pb.AuthRoleGetResponse)
            for role in (response.roles if detail else ())
        ]
        return response, roles

    response, roles = run_and_warn(settings, work)
    if detail:
        click.echo(f"User: {name}")
        for role, got in zip(response.roles, roles, strict=True):
            click.echo()
            show(settings, got, lambda role=role, got=got: role_lines(role, got))  # type: ignore[misc]
        return
    show(
        settings,
        response,
        lambda: [f"User: {name}", "Roles:" + "".join([f" {role}" for role in response.roles])],
        table=lambda: Table(("user", "roles"), [(name, ",".join(response.roles))]),
    )


@command("list")
def list_(settings: Settings, words: tuple[str, ...]) -> None:
    """List the users."""
    if words:
        bad_args("user list command requires no arguments")
    response = ask_and_warn(settings, "Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)
    show(
        settings,
        response,
        lambda: list(response.users),
        table=lambda: Table(("user",), [(each,) for each in response.users]),
    )


@command("passwd", words="NAME")
@_interactive
def passwd(settings: Settings, words: tuple[str, ...], interactive: bool) -> None:
    """Change a user's password."""
    if len(words) != 1:
        bad_args("user passwd command requires user name as its argument")
    password = new_password(words[0], interactive)
    request = pb.AuthUserChangePasswordRequest(name=words[0], password=password)
    response = ask(settings, "Auth/UserChangePassword", request, pb.AuthUserChangePasswordResponse)
    show(settings, response, lambda: ["Password updated"])


@command("grant-role", words="NAME ROLE")
def grant_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Grant a role to a user."""
    if len(words) != 2:
        bad_args("user grant command requires user name and role name as its argument")
    name, role = words
    request = pb.AuthUserGrantRoleRequest(user=name, role=role)
    response = ask_and_warn(settings, "Auth/UserGrantRole", request, pb.AuthUserGrantRoleResponse)
    show(settings, response, lambda: [f"Role {role} is granted to user {name}"])


@command("revoke-role", words="NAME ROLE")
def revoke_role(settings: Settings, words: tuple[str, ...]) -> None:
    """Revoke a role from a user."""
    if len(words) != 2:
        bad_args("user revoke-role requires user name and role name as its argument")
    name, role = words
    request = pb.AuthUserRevokeRoleRequest(name=name, role=role)
    response = ask_and_warn(settings, "Auth/UserRevokeRole", request, pb.AuthUserRevokeRoleResponse)
    show(settings, response, lambda: [f"Role {role} is revoked from user {name}"])


for each in (add, delete, get, list_, passwd, grant_role, revoke_role):
    user.add_command(each)
