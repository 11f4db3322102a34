"""The RPCs that a member serves: those of the kernel and its optional parts, and those of services plugins (hooks/services.py)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from trimaran.hooks.loader import PluginError
from trimaran.hooks.services import ServiceMethod
from trimaran.member.pipeline.pipeline import Pipeline
from trimaran.member.services import cluster, kv, lease, watch
from trimaran.runtime.optional import optional_part
from trimaran.runtime.stores import StoreWork
from trimaran_service_host.calls import hosted


def serve_all(pipeline: Pipeline, store_work: StoreWork, services: Iterable[ServiceMethod] = ()) -> None:
    """Give the pipeline the handlers of the kernel, of its optional parts and of the services plugins.

    Raises PluginError for a plugin's method that would replace a built-in one.
    """
    member = pipeline.member
    for service in (cluster, kv, lease, watch):
        pipeline.serve(service.handlers(member))
    for name, arguments in (("auth_service", ()), ("maintenance_service", (store_work,))):
        try:
            pipeline.serve(optional_part(name)(pipeline, *arguments))
        except PluginError as error:
            member.host.warn("service_missing", service=name, error=str(error), next_step="reinstall trimaran")
    for each in services:
        if each.path in pipeline.methods:
            raise PluginError(f"a services plugin declares {each.path}, which belongs to the kernel: use another path")
        pipeline.add(*hosted(pipeline.methods, each))
        pipeline.methods[each.path] = replace(
            pipeline.methods[each.path], request=each.request, response=each.response, read_only=each.read_only is True
        )
