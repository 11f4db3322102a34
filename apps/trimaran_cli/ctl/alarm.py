"""`trimaran alarm`: lists and clears the alarms of members."""

from __future__ import annotations

from collections.abc import Iterable

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import call
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.printer import Table, show
from trimaran_cli.ctl.session import run
from trimaran_client.remote.connecting import RemoteClient


@click.group(cls=CtlGroup)
def alarm() -> None:
    """List and disarm alarms. NOSPACE: no space is left. CORRUPT: data differs between members."""


@command("list")
def list_(settings: Settings, words: tuple[str, ...]) -> None:
    """List the active alarms."""
    if words:
        bad_args("alarm list command accepts no arguments")
    _show(settings, run(settings, _alarms))


@command("disarm")
def disarm(settings: Settings, words: tuple[str, ...]) -> None:
    """Disarm all active alarms. An alarm is raised again if its cause remains."""
    if words:
        bad_args("alarm disarm command accepts no arguments")
    _show(settings, run(settings, _disarm))


async def _alarms(client: RemoteClient) -> pb.AlarmResponse:
    return await call(client, "Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.GET), pb.AlarmResponse)


async def _disarm(client: RemoteClient) -> pb.AlarmResponse:
    """Disarms one after the other. The response has the disarmed alarms and no header, like etcdctl's."""
    ended = pb.AlarmResponse()
    for each in (await _alarms(client)).alarms:
        request = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=each.memberID, alarm=each.alarm)
        response = await call(client, "Maintenance/Alarm", request, pb.AlarmResponse)
        ended.alarms.extend(response.alarms)
    return ended


def _show(settings: Settings, response: pb.AlarmResponse) -> None:
    show(settings, response, lambda: _lines(response.alarms), table=lambda: _table(response.alarms))


def _lines(alarms: Iterable[pb.AlarmMember]) -> list[str]:
    """Formatted as Go prints the messages, including the trailing space."""
    return [f"memberID:{each.memberID} alarm:{pb.AlarmType.Name(each.alarm)} " for each in alarms]


def _table(alarms: Iterable[pb.AlarmMember]) -> Table:
    return Table(("member ID", "alarm"), [(f"{each.memberID:x}", pb.AlarmType.Name(each.alarm)) for each in alarms])


for each in (disarm, list_):
    alarm.add_command(each)
