"""Connects the services plugins to a node."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from inspect import iscoroutinefunction

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.services import ServiceMethod
from trimaran.member.pipeline.pipeline import Pipeline
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.parts import ServingNode
from trimaran_parts.service_host.activity import NodeActivity
from trimaran_parts.service_host.calls import hosted
from trimaran_parts.service_host.opening import open_services


class ServiceHost:
    """Implements trimaran.runtime.hosting.services.Services. Opens the configured plugins, and raises PluginError."""

    def __init__(self, config: NodeConfig, plugins: Plugins, log: Logger) -> None:
        activity = NodeActivity(config)
        self._methods = open_services(config, plugins, log, activity)
        self.attach = activity.attach

    def serve(self, pipeline: Pipeline, node: ServingNode) -> None:
        serve_methods(pipeline, [_as_generator(node, pipeline, each) for each in self._methods])


def _as_generator(node: ServingNode, pipeline: Pipeline, method: ServiceMethod) -> ServiceMethod:
    if not any(map(iscoroutinefunction, (method.handle, type(method.handle).__call__))):
        return method
    from trimaran_parts.service_host.async_calls import AsyncHandler  # imports the client, which few members need

    return replace(method, handle=AsyncHandler(node, pipeline, method))


def serve_methods(pipeline: Pipeline, services: Iterable[ServiceMethod]) -> None:
    """Add the plugins' methods to the pipeline. Raises PluginError if one would replace a built-in method."""
    for each in services:
        if each.path in pipeline.methods:
            raise PluginError(f"a services plugin declares {each.path}, which belongs to the kernel: use another path")
        pipeline.add(*hosted(pipeline.methods, each))
        pipeline.methods[each.path] = replace(
            pipeline.methods[each.path], request=each.request, response=each.response, read_only=each.read_only is True
        )
