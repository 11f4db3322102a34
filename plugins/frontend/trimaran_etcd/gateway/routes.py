"""Routes: the URL paths of etcd's gateway, and the RPC behind each.

The table of RPCs (trimaran.api.services) has the paths; those of services plugins are below SERVICES_PREFIX.
Source: etcd server/embed/serve.go (/v3beta/ is served as /v3/).
"""

from __future__ import annotations

from collections.abc import Mapping
from posixpath import normpath
from typing import Final, NamedTuple

from google.protobuf.message import Message

from trimaran.api.call import Method
from trimaran.api.services import RPCS, SPECS
from trimaran_etcd.gateway.mapping import FORMS, Form, form_of
from trimaran_etcd.metrics.calls import CallMetrics, MethodMetrics

PREFIX: Final = "/v3/"
BETA_PREFIX: Final = "/v3beta/"
#: No built-in route is below this, so a plugin cannot take the place of one.
SERVICES_PREFIX: Final = "/v3/services"
METRICS: Final = "/metrics"
VERSION: Final = "/version"
HEALTH: Final = "/health"
VARIABLES: Final = "/debug/vars"
_LIVEZ: Final = ("serializable_read",)
_READYZ: Final = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")
#: {path: names of its checks} of the health pages; each check also has its own subpath.
CHECKS: Final[Mapping[str, tuple[str, ...]]] = {
    "/livez": _LIVEZ,
    "/readyz": _READYZ,
    **{f"/livez/{name}": (name,) for name in _LIVEZ},
    **{f"/readyz/{name}": (name,) for name in _READYZ},
}


class Route(NamedTuple):
    """`method` is the member's; `request` and `response` convert its messages."""

    method: Method
    request: Form
    response: Form
    #: None if calls are not counted.
    counts: MethodMetrics | None = None


def paths() -> Mapping[str, str]:
    """{URL path: path of the RPC}."""
    return {PREFIX + route: path for path, spec in SPECS.items() for route in spec.routes}


def make_routes(methods: Mapping[str, Method], metrics: CallMetrics | None = None) -> Mapping[str, Route]:
    """{URL path: route} for the RPCs in `methods`."""

    def route(method: Method, request: Form, response: Form) -> Route:
        return Route(method, request, response, None if metrics is None else metrics.of(method, {}))

    routes = {
        SERVICES_PREFIX + path: route(method, form_of(method.request), form_of(method.response))
        for path, method in methods.items()
        if method.request is not None and method.response is not None
    }
    for url, path in paths().items():
        if path in methods:
            routes[url] = route(methods[path], _form(RPCS[path].request), _form(RPCS[path].response))
    return routes


def _form(message: type[Message]) -> Form:
    return FORMS[message.DESCRIPTOR.full_name]


def canonical(path: str) -> str:
    """The path without the prefix that etcd 3.3 used."""
    return PREFIX + path[len(BETA_PREFIX) :] if path.startswith(BETA_PREFIX) else path


def moved(path: str) -> str:
    """Where Go's server redirects a canonical `path`, because it removes //, . and .. from paths; "" if it does not.

    For example, a client whose endpoint ends in a slash asks for //health.
    """
    if path == PREFIX[:-1]:
        return PREFIX
    if "//" not in path and "/." not in path:
        return ""
    clean = "/" + normpath(path).lstrip("/")
    if clean == PREFIX[:-1] or (path.endswith("/") and clean != "/"):
        clean += "/"
    return "" if clean == path else clean


def is_page(path: str) -> bool:
    """Whether an undecoded path belongs to the site. Other requests over HTTP/2 are treated as invalid gRPC."""
    plain = canonical(path.partition("?")[0])
    return (
        plain.startswith(PREFIX)
        or plain in (VERSION, HEALTH, METRICS, VARIABLES)
        or plain in CHECKS
        or bool(moved(plain))
    )
