"""Connects the services plugins to a node."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from inspect import iscoroutinefunction

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.services import ServiceMethod
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.node import Node
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.plugins.services.activity import NodeActivity
from trimaran_server.plugins.services.calls import hosted
from trimaran_server.plugins.services.methods import open_services


class ServiceSet:
    """Opens the configured plugins, and raises PluginError."""

    def __init__(self, config: NodeConfig, plugins: Plugins, log: Logger) -> None:
        self._activity = NodeActivity(config)
        self._methods = open_services(config, plugins, log, self._activity)

    def serve(self, node: Node) -> None:
        serve_methods(node.pipeline, [_as_generator(node, node.pipeline, each) for each in self._methods])
        self._activity.attach(node.member, node.frontends, node.figures)


def _as_generator(node: Node, pipeline: Pipeline, method: ServiceMethod) -> ServiceMethod:
    if not any(map(iscoroutinefunction, (method.handle, type(method.handle).__call__))):
        return method
    from trimaran_server.plugins.services.async_calls import AsyncHandler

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
