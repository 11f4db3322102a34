"""The hooks that plugins implement: one per kind, synchronous, called once while a node is assembled.

Each returns a declaration (a frozen dataclass) with a factory. Hot or asynchronous code is in methods of the object
that the factory returns, typed by the Protocol of that kind. No hook is called on a hot path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pluggy

if TYPE_CHECKING:
    from trimaran.hooks.auth import AuthPlugin
    from trimaran.hooks.commands import CommandsPlugin
    from trimaran.hooks.frontend import FrontendPlugin
    from trimaran.hooks.order import OrderPlugin
    from trimaran.hooks.pages import PagesPlugin
    from trimaran.hooks.policy import AdmissionPlugin, AuthorizerPlugin, ObserverPlugin
    from trimaran.hooks.services import ServicesPlugin
    from trimaran.hooks.storage import StoragePlugin
    from trimaran.hooks.tasks import TaskPlugin
    from trimaran.hooks.transport import TransportPlugin
    from trimaran.hooks.wrapper import WrapperPlugin

#: pluggy's name for this project. Plugins create their marker with `pluggy.HookimplMarker("trimaran")`.
PROJECT = "trimaran"

hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


@hookspec(firstresult=True)
def trimaran_storage() -> StoragePlugin:  # type: ignore[empty-body]
    """Declare a storage plugin (entry-point group `trimaran.storage`). See trimaran.hooks.storage.StoragePlugin."""


@hookspec(firstresult=True)
def trimaran_wrapper() -> WrapperPlugin:  # type: ignore[empty-body]
    """Declare a wrapper of stores and shared logs (entry-point group `trimaran.wrapper`). See trimaran.hooks.wrapper."""


@hookspec(firstresult=True)
def trimaran_frontend() -> FrontendPlugin:  # type: ignore[empty-body]
    """Declare a frontend plugin (entry-point group `trimaran.frontend`). See trimaran.hooks.frontend."""


@hookspec(firstresult=True)
def trimaran_transport() -> TransportPlugin:  # type: ignore[empty-body]
    """Declare a peer transport (entry-point group `trimaran.transport`). See trimaran.hooks.transport.TransportPlugin."""


@hookspec(firstresult=True)
def trimaran_auth() -> AuthPlugin:  # type: ignore[empty-body]
    """Declare an auth plugin (entry-point group `trimaran.auth`). See trimaran.hooks.auth.AuthPlugin."""


@hookspec(firstresult=True)
def trimaran_authorizer() -> AuthorizerPlugin:  # type: ignore[empty-body]
    """Declare an authorizer (entry-point group `trimaran.authorizer`). See trimaran.hooks.policy."""


@hookspec(firstresult=True)
def trimaran_admission() -> AdmissionPlugin:  # type: ignore[empty-body]
    """Declare an admission check (entry-point group `trimaran.admission`). See trimaran.hooks.policy."""


@hookspec(firstresult=True)
def trimaran_observer() -> ObserverPlugin:  # type: ignore[empty-body]
    """Declare an observer (entry-point group `trimaran.observer`). See trimaran.hooks.policy."""


@hookspec(firstresult=True)
def trimaran_pages() -> PagesPlugin:  # type: ignore[empty-body]
    """Declare pages for browsers (entry-point group `trimaran.pages`). See trimaran.hooks.pages."""


@hookspec(firstresult=True)
def trimaran_order() -> OrderPlugin:  # type: ignore[empty-body]
    """Declare an order plugin (entry-point group `trimaran.order`). See trimaran.hooks.order."""


@hookspec(firstresult=True)
def trimaran_services() -> ServicesPlugin:  # type: ignore[empty-body]
    """Declare RPC services (entry-point group `trimaran.services`). See trimaran.hooks.services."""


@hookspec(firstresult=True)
def trimaran_tasks() -> TaskPlugin:  # type: ignore[empty-body]
    """Declare a background task (entry-point group `trimaran.tasks`). See trimaran.hooks.tasks."""


@hookspec(firstresult=True)
def trimaran_commands() -> CommandsPlugin:  # type: ignore[empty-body]
    """Declare subcommands of `trimaran` (entry-point group `trimaran.commands`). See trimaran.hooks.commands."""
