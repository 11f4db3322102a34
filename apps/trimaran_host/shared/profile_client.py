"""The client of a profile. When none of its endpoints responds, it reads them again: the members may have been replaced."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Self

import anyio

from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.connecting import RemoteClient, connect, parse_endpoints
from trimaran_host.shared.profile import read_profile

READ_AGAIN_S: Final = 1.0


class ProfileConnection(connect):
    def __init__(self, location: str, options: Mapping[str, Any]) -> None:
        profile = read_profile(location)
        files = {name: options.get(name) or path for name, path in profile.files.items()}
        super().__init__(profile.endpoints, **{**options, **files})
        self._location = profile.location
        self._listed = profile.endpoints
        self._follows = True

    def for_child(self) -> Self:
        child = super().for_child()
        child._follows = self._follows and not self._caller.has_own_endpoints
        return child

    async def __aenter__(self) -> RemoteClient:
        client = await super().__aenter__()
        if self._follows:
            self._caller.tasks.start_soon(self._follow)
        return client

    async def _follow(self) -> None:
        balancer = self._caller.balancer
        while not self._caller.has_own_endpoints:
            if balancer.has_lost_all:
                self._read_again()
                await anyio.sleep(READ_AGAIN_S)
            else:
                await balancer.wait_change()

    def _read_again(self) -> None:
        balancer = self._caller.balancer
        try:
            listed = read_profile(self._location).endpoints
            endpoints = parse_endpoints(listed, requires_tls=self._settings.requires_tls)
        except ValueError as error:  # it may be in the middle of an update
            LOG.debug("keeping the endpoints: %s", error)
            return
        # After `sync`, the endpoints may be newer than an unchanged profile. A closed client has none.
        if listed != self._listed and balancer.endpoints:
            self._listed = listed
            balancer.set_endpoints(endpoints)
            LOG.info(
                "no endpoint responds, so the client moves to those of its profile: %s", ", ".join(balancer.endpoints)
            )
