"""The site: selects the response for a request by path and method, and adds the headers for browsers (CORS).

Source: etcd server/embed/serve.go (accessController: CORS, /v3beta/, OPTIONS), etcdhttp/version.go.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from html import escape
from typing import Final, NamedTuple
from urllib.parse import quote

from trimaran.api.errors import StatusCode
from trimaran.hooks.frontend import SECRET_SETTINGS, Served
from trimaran.hooks.pages import Pages
from trimaran.platforms import resource
from trimaran_etcd.context import CallContext
from trimaran_etcd.gateway.call import JsonCall
from trimaran_etcd.gateway.exchange import JSON, NOSNIFF, TEXT, Exchange, Fields, FixedResponse, Request, ResponseSink
from trimaran_etcd.gateway.health import RANGE, HealthPage
from trimaran_etcd.gateway.mapping import dumps
from trimaran_etcd.gateway.origins import ANY_ORIGIN, Origins, host_name, is_own
from trimaran_etcd.gateway.routes import (
    CHECKS,
    HEALTH,
    METRICS,
    PREFIX,
    VARIABLES,
    VERSION,
    canonical,
    make_routes,
    moved,
)
from trimaran_etcd.gateway.statuses import error_body, http_status
from trimaran_etcd.metrics.calls import CallMetrics
from trimaran_etcd.metrics.checks import CheckMetrics
from trimaran_etcd.metrics.exposition import CONTENT_TYPE
from trimaran_support.secrets import HIDDEN, without_secrets

_ALLOWED: Final = (
    ("access-control-allow-methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("access-control-allow-headers", "accept, content-type, authorization"),
)
#: A foreign page may point its own name to this server (DNS rebinding), which lets its scripts read responses.
_UNKNOWN_HOST: Final = """The Host header of this request, {!r}, is not in --host-whitelist.
Add it there, or use https, which needs no such list.
"""

Open = Callable[[Request, ResponseSink, Fields], Exchange]


class SiteMetrics(NamedTuple):
    """Counts a site's responses. `text` returns all metrics for /metrics."""

    calls: CallMetrics
    checks: CheckMetrics
    text: Callable[[], bytes]


class Site:
    """Creates an exchange for each request. One object serves all connections of a frontend."""

    def __init__(
        self,
        served: Served,
        context: CallContext,
        origins: Origins | None = None,
        gateway: bool = True,
        pages: Sequence[Pages] = (),
        date: Callable[[], str] = lambda: "",
        metrics: SiteMetrics | None = None,
        probes_only: bool = False,
        hosts: Collection[str] = (),
        is_public: bool = False,
    ) -> None:
        """Without `gateway` there are only pages. `pages` are from plugins.

        `date` returns the Date header of a response, or "" for none. Without `metrics`, /metrics is empty.
        `probes_only` serves only /metrics and the health pages. If there are `hosts`, a request's Host must be one of them.
        A site that `is_public` refuses /metrics and /debug/vars, which only a client's certificate protects.
        """
        metrics = metrics or SiteMetrics(CallMetrics(), CheckMetrics(), lambda: b"")
        self._counted = metrics
        self.context = context
        self.date = date
        self._served = served
        self._origins = origins or Origins()
        self._routes = make_routes(served.methods, metrics.calls) if gateway else {}
        self._gateway = gateway
        self._hosts = hosts
        self._shown = {path: page for each in pages for path, page in each.pages.items()}
        #: The redirect for "/": the page with the shortest path.
        self._start = min(
            (path for path, page in self._shown.items() if "html" in page.content_type), key=len, default=""
        )
        #: Calls by scripts of these pages have their own routes.
        self._own_routes = make_routes(pages[-1].methods, metrics.calls) if gateway and pages else self._routes
        self._pages: Mapping[str, Open] = {
            **({} if probes_only else {VERSION: self._version, VARIABLES: self._variables}),
            HEALTH: self._health,
            METRICS: self._metrics,
            **dict.fromkeys(CHECKS, self._health),
            **(dict.fromkeys((METRICS, VARIABLES), _needs_certificate) if is_public else {}),
        }

    def open(self, request: Request, sink: ResponseSink) -> Exchange:
        """Handle a request. Never raises, whatever the client sent."""
        if self._hosts and _host(request) not in self._hosts:
            return _text(sink, 421, (), _UNKNOWN_HOST.format(_host(request)))
        shown = self._shown.get(request.path)
        if shown is not None and request.method in ("GET", "HEAD"):
            return FixedResponse(sink, 200, (("content-type", shown.content_type), *shown.fields), shown.body)
        # The static files above hold no data. A refused console needs its scripts to show the reason.
        if refusal := self._origins.refusal(request.headers, request.headers.get("host", "")):
            return FixedResponse(
                sink, 403, (("content-type", JSON),), error_body(StatusCode.PERMISSION_DENIED, refusal)
            )
        fields = self._cors(request.headers.get("origin", ""))
        if request.path == "/" and self._start and "text/html" in request.headers.get("accept", ""):
            return _redirect(sink, request, fields, self._start)
        if request.method == "OPTIONS":
            return FixedResponse(sink, 200, fields, b"")
        path = request.path = canonical(request.path)
        there = moved(path)
        if there and (self._gateway or there != PREFIX):
            return _redirect(sink, request, fields, there)
        if self._gateway and path.startswith(PREFIX):
            return self._open_call(request, sink, fields)
        page = self._pages.get(path)
        if page is None and shown is None:
            return _text(sink, 404, fields, "404 page not found\n")
        # etcd accepts any method here.
        if page is None or (request.method != "GET" and path != METRICS):
            return _text(sink, 405, (("allow", "GET"), *fields), "Method Not Allowed\n")
        return page(request, sink, fields)

    def _open_call(self, request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
        own = is_own(request.headers, request.headers.get("host", ""))
        route = (self._own_routes if own else self._routes).get(request.path)
        if route is None or request.method != "POST":
            missing = (StatusCode.NOT_FOUND, "Not Found")
            code, text = missing if route is None else (StatusCode.UNIMPLEMENTED, "Method Not Allowed")
            return FixedResponse(sink, http_status(code), (("content-type", JSON), *fields), error_body(code, text))
        if "origin" in request.headers and not own:
            # A browser presents its certificate to any page that asks, so it does not prove the user made this call.
            # This drops the certificate's groups too, which it may have even if its common name is empty.
            request.common_name = ""
        return JsonCall(self.context, route, request, sink, fields)

    def _cors(self, origin: str) -> Fields:
        if ANY_ORIGIN in self._origins.listed:
            return (*_ALLOWED, ("access-control-allow-origin", ANY_ORIGIN))
        if origin and origin in self._origins.listed:
            return (*_ALLOWED, ("access-control-allow-origin", origin), ("vary", "origin"))
        return ()

    def _version(self, request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
        del request
        return FixedResponse(sink, 200, (("content-type", JSON), *fields), dumps(self._served.version()))

    def _variables(self, request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
        """The variables that Go programs publish, for collectors that read them. For memory use, see /metrics."""
        del request
        variables = {
            "cmdline": command_line(sys.argv),
            "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            "raft.status": self._served.raft_status(),
        }
        return FixedResponse(sink, 200, (("content-type", f"{JSON}; charset=utf-8"), *fields), dumps(variables))

    def _health(self, request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
        return HealthPage(
            self.context,
            self._served.condition,
            self._served.methods.get(RANGE),
            request,
            sink,
            fields,
            self._counted.checks,
        )

    def _metrics(self, request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
        del request
        return FixedResponse(sink, 200, (("content-type", CONTENT_TYPE), *fields), self._counted.text())


class Sites(NamedTuple):
    """For a client port with TLS, for one without, and for --listen-metrics-urls.

    The public ones are for clients that have withheld an optional certificate.
    """

    secure: Site
    plain: Site
    probes: Site
    public: Site
    public_probes: Site


def command_line(words: Sequence[str]) -> Sequence[str]:
    """The command line of `trimaran serve`, without passwords. For a program that embeds a node, only its name."""
    if words[1:2] != ["serve"]:
        return words[:1]
    shown, setting = [], ""
    for word in words:
        flag, equals, value = word.partition("=")
        if word.startswith("-") and setting not in SECRET_SETTINGS:
            shown.append(flag + equals + _public(flag.lstrip("-"), value))
            setting = "" if equals else flag.lstrip("-")
        else:
            shown.append(_public(setting, word))
            setting = ""
    return shown


def _public(setting: str, value: str) -> str:
    """Hide the secrets in a setting. For a token plugin that is all options, because only the plugin knows which are secret."""
    plugin, comma, _ = value.partition(",")
    return f"{plugin},{HIDDEN}" if setting == "auth-token" and comma else str(without_secrets(setting, value))


def _host(request: Request) -> str:
    """The name in the Host header, without its port."""
    return host_name(f"//{request.headers.get('host', '')}")


def _redirect(sink: ResponseSink, request: Request, fields: Fields, path: str) -> FixedResponse:
    """Status 307: the client repeats the request with the same method and body."""
    target = quote(path, safe="/$&+,:;=@") + (f"?{request.query}" if request.query else "")
    location = (("location", target), *fields)
    if request.method not in ("GET", "HEAD"):
        return FixedResponse(sink, 307, location, b"")
    text = f'<a href="{escape(target)}">Temporary Redirect</a>.\n\n'
    return FixedResponse(sink, 307, (("content-type", "text/html; charset=utf-8"), *location), text.encode())


def _needs_certificate(request: Request, sink: ResponseSink, fields: Fields) -> Exchange:
    return _text(sink, 403, fields, f"{request.path} needs a client certificate\n")


def _text(sink: ResponseSink, status: int, fields: Fields, text: str) -> FixedResponse:
    return FixedResponse(sink, status, (("content-type", TEXT), NOSNIFF, *fields), text.encode())
