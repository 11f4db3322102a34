"""The plugin loader: finds the plugins that a configuration names, and loads no others.

Plugins are entry points, with one group per kind. Built-in plugins are found in the same way as others. Each node has
its own `Plugins`, so two nodes in a process are independent. A plugin object may be given instead of a name.

Errors are `PluginError`s that say what is installed and what to do.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, Protocol

from trimaran.hooks.auth import AUTH_API_VERSION, AuthPlugin
from trimaran.hooks.discovery import COMMANDS, Loader
from trimaran.hooks.discovery import GivenName as GivenName
from trimaran.hooks.discovery import PluginError as PluginError
from trimaran.hooks.discovery import PluginKind as PluginKind
from trimaran.hooks.discovery import installed as installed
from trimaran.hooks.frontend import FRONTEND_API_VERSION, FrontendPlugin
from trimaran.hooks.option_fields import option_fields
from trimaran.hooks.option_types import checked
from trimaran.hooks.order import ORDER_API_VERSION, OrderPlugin
from trimaran.hooks.pages import PAGES_API_VERSION, PagesPlugin
from trimaran.hooks.policy import POLICY_API_VERSION, AdmissionPlugin, AuthorizerPlugin, ObserverPlugin
from trimaran.hooks.services import SERVICES_API_VERSION, ServicesPlugin
from trimaran.hooks.storage import STORAGE_API_VERSION, StoragePlugin
from trimaran.hooks.tasks import TASKS_API_VERSION, TaskPlugin
from trimaran.hooks.transport import TRANSPORT_API_VERSION, TransportPlugin
from trimaran.hooks.wrapper import WRAPPER_API_VERSION, WrapperPlugin

STORAGE: Final = PluginKind("storage", StoragePlugin, STORAGE_API_VERSION)
WRAPPER: Final = PluginKind("wrapper", WrapperPlugin, WRAPPER_API_VERSION)
FRONTEND: Final = PluginKind("frontend", FrontendPlugin, FRONTEND_API_VERSION)
TRANSPORT: Final = PluginKind("transport", TransportPlugin, TRANSPORT_API_VERSION)
AUTH: Final = PluginKind("auth", AuthPlugin, AUTH_API_VERSION)
PAGES: Final = PluginKind("pages", PagesPlugin, PAGES_API_VERSION)
ORDER: Final = PluginKind("order", OrderPlugin, ORDER_API_VERSION)
SERVICES: Final = PluginKind("services", ServicesPlugin, SERVICES_API_VERSION)
AUTHORIZER: Final = PluginKind("authorizer", AuthorizerPlugin, POLICY_API_VERSION)
ADMISSION: Final = PluginKind("admission", AdmissionPlugin, POLICY_API_VERSION)
OBSERVER: Final = PluginKind("observer", ObserverPlugin, POLICY_API_VERSION)
TASKS: Final = PluginKind("tasks", TaskPlugin, TASKS_API_VERSION)
KINDS: Final[Sequence[PluginKind]] = (
    STORAGE,
    WRAPPER,
    FRONTEND,
    TRANSPORT,
    AUTH,
    AUTHORIZER,
    ADMISSION,
    OBSERVER,
    PAGES,
    ORDER,
    SERVICES,
    TASKS,
    COMMANDS,
)


class Plugins(Loader):
    """The plugins of one node."""

    def storage(self, plugin: str | StoragePlugin) -> StoragePlugin:
        return plugin if isinstance(plugin, StoragePlugin) else self.load(STORAGE, plugin)

    def wrapper(self, plugin: str | WrapperPlugin) -> WrapperPlugin:
        return plugin if isinstance(plugin, WrapperPlugin) else self.load(WRAPPER, plugin)

    def frontend(self, plugin: str | FrontendPlugin) -> FrontendPlugin:
        return plugin if isinstance(plugin, FrontendPlugin) else self.load(FRONTEND, plugin)

    def transport(self, plugin: str | TransportPlugin) -> TransportPlugin:
        return plugin if isinstance(plugin, TransportPlugin) else self.load(TRANSPORT, plugin)

    def auth(self, plugin: str | AuthPlugin) -> AuthPlugin:
        return plugin if isinstance(plugin, AuthPlugin) else self.load(AUTH, plugin)

    def pages(self, plugin: str | PagesPlugin) -> PagesPlugin:
        return plugin if isinstance(plugin, PagesPlugin) else self.load(PAGES, plugin)

    def order(self, plugin: str | OrderPlugin) -> OrderPlugin:
        return plugin if isinstance(plugin, OrderPlugin) else self.load(ORDER, plugin)

    def services(self, plugin: str | ServicesPlugin) -> ServicesPlugin:
        return plugin if isinstance(plugin, ServicesPlugin) else self.load(SERVICES, plugin)


class Declaration(Protocol):
    """What the declarations of all kinds with options have in common."""

    @property
    def name(self) -> str: ...

    @property
    def options_type(self) -> type | None: ...


def make_options(plugin: Declaration, values: Mapping[str, Any]) -> Any:
    """The plugin's options from its table in the configuration.

    Raises PluginError for an unknown key or invalid value.
    """
    if plugin.options_type is None:
        if values:
            raise PluginError(f"plugin {plugin.name} takes no options, but was given: {', '.join(sorted(values))}")
        return None
    values = {name.replace("-", "_"): value for name, value in values.items()}
    known = option_fields(plugin.options_type)
    unknown = sorted(values.keys() - known.keys())
    if unknown:
        raise PluginError(
            f"plugin {plugin.name} has no option {', '.join(unknown)}; its options are {', '.join(sorted(known))}"
        )
    if missing := [name for name, field in known.items() if field.is_required and name not in values]:
        kind = next(each.name for each in KINDS if isinstance(plugin, each.declaration))
        raise PluginError(
            f"plugin {plugin.name} needs the option {', '.join(missing)}: set it under [plugins.{kind}.{plugin.name}] in "
            f"the configuration file, or with --plugin-option {kind}.{plugin.name}.{missing[0]}=VALUE"
        )
    try:
        return plugin.options_type(**checked(plugin.options_type, values))
    except (TypeError, ValueError) as error:
        raise PluginError(f"options of plugin {plugin.name}: {error}") from error
