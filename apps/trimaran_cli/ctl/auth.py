"""`trimaran auth`: enables and disables authentication, and checks permissions."""

from __future__ import annotations

import click

from trimaran.api import messages as pb
from trimaran.api.errors import RootRoleNotExist
from trimaran_cli.ctl.can_i import can_i
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import boolean
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.printer import Table, show
from trimaran_cli.ctl.stored_roles import ask_and_warn, run_and_warn
from trimaran_client.remote.connecting import RemoteClient

_ROOT = "root"


@click.group(cls=CtlGroup)
def auth() -> None:
    """Enable or disable authentication, or check a permission."""


@command("enable")
def enable(settings: Settings, words: tuple[str, ...]) -> None:
    """Enable authentication for all requests. The user root must exist; its role is created if it is missing."""
    if words:
        bad_args("auth enable command does not accept any arguments")

    async def work(client: RemoteClient) -> None:
        try:
            await client.auth.enable()
        except RootRoleNotExist:
            if _ROOT not in await client.auth.role_list():
                await client.auth.role_add(_ROOT)
            await client.auth.user_grant_role(_ROOT, _ROOT)
            await client.auth.enable()

    run_and_warn(settings, work)
    click.echo("Authentication Enabled")


@command("disable")
def disable(settings: Settings, words: tuple[str, ...]) -> None:
    """Disable authentication. Users and roles are kept."""
    if words:
        bad_args("auth disable command does not accept any arguments")

    async def work(client: RemoteClient) -> None:
        await client.auth.disable()

    run_and_warn(settings, work, "auth")
    click.echo("Authentication Disabled")


@command("status")
def status(settings: Settings, words: tuple[str, ...]) -> None:
    """Show whether authentication is enabled. Requires etcd 3.5 or newer."""
    if words:
        bad_args("auth status command does not accept any arguments")
    response = ask_and_warn(settings, "Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse, "auth")
    enabled = boolean(response.enabled)
    show(
        settings,
        response,
        lambda: [f"Authentication Status: {enabled}", f"AuthRevision: {response.authRevision}"],
        table=lambda: Table(("enabled", "auth revision"), [(enabled, str(response.authRevision))]),
    )


for each in (enable, disable, status, can_i):
    auth.add_command(each)
