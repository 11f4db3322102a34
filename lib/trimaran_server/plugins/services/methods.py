"""Opens the services plugins, and checks their methods."""

from __future__ import annotations

import inspect
import re
from collections.abc import Container
from typing import Final

from google.protobuf.message import Message

from trimaran.api.call import Access, OnLearners
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.services import ServiceMethod, ServicesOptions
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.plugins.services.activity import NodeActivity

_PATH: Final = re.compile(r"/[\w.]+/\w+", re.ASCII)


def open_services(
    config: NodeConfig, plugins: Plugins, log: Logger, activity: NodeActivity | None = None
) -> list[ServiceMethod]:
    """The methods of the configured services plugins. Raises PluginError."""
    methods: dict[str, ServiceMethod] = {}
    activity = activity or NodeActivity(config)
    extra = [config.services] if isinstance(config.services, str) else config.services
    for plugin in {
        plugin.name: plugin for plugin in map(plugins.services, (*config.default_services, *extra))
    }.values():
        values = config.plugin_options.get(f"services.{plugin.name}", {})
        try:
            for method in plugin.open(ServicesOptions(log, make_options(plugin, values), activity)):
                _check(method, methods)
                methods[method.path] = method
        except PluginError:
            raise
        except Exception as error:
            raise PluginError(f"services plugin {plugin.name!r} cannot be opened: {error}") from error
    return list(methods.values())


def _check(method: ServiceMethod, taken: Container[str]) -> None:
    """Validate a method's declaration, types included: plugins need not use a type checker. Raises ValueError."""
    path = method.path
    if not _PATH.fullmatch(path):
        raise ValueError(f"{path!r} is not a gRPC path: write /package.Service/Method")
    if path in taken or path.startswith("/etcdserverpb."):
        raise ValueError(f"{path} belongs to the kernel or to another plugin")
    if not isinstance(method.request, type) or not issubclass(method.request, Message):
        raise ValueError(f"the request of {path} must be a protobuf message class")  # noqa: TRY004
    if method.response is not None and not (isinstance(method.response, type) and issubclass(method.response, Message)):
        raise ValueError(f"the response of {path} must be a protobuf message class")
    if not isinstance(method.access, Access) or not isinstance(method.on_learners, OnLearners):
        raise ValueError(f"{path} needs members of Access and OnLearners, from trimaran.api.call")  # noqa: TRY004
    if inspect.isasyncgenfunction(method.handle):
        raise ValueError(f"the handler of {path} cannot be an async generator: use `await call.send(...)`, not `yield`")
