"""The flags of every command: endpoints, user, timeouts and output format. Names and meaning are etcdctl's.

Each can also be set by an ETCDCTL_ variable; a flag overrides it. If a user is given without a password, the password
is prompted for when the first request needs it.
Source: etcd etcdctl/ctlv3/ctl.go, command/global.go.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import wraps
from typing import Any

import click

from trimaran_cli.ctl.exits import EXIT_BAD_ARGS, EXIT_BAD_FEATURE, Failed
from trimaran_cli.ctl.grammar import CtlCommand
from trimaran_cli.ctl.stdin import prompt_password
from trimaran_cli.ctl.values import GoBool
from trimaran_cli.values import Duration, Integer
from trimaran_client.remote.endpoint import is_directory
from trimaran_support.endpoint_lists import split_endpoints

FORMATS = ("simple", "json", "fields", "table", "protobuf")
#: Starts click's names for the global flags, so that a command can have a parameter called `key` or `user`.
_PREFIX = "global_flag_"
#: Variables that are meant to choose a cluster, but that etcdctl ranks below --endpoints. The last two are for its v2 API.
_WEAK_VARIABLES = ("ETCDCTL_DISCOVERY_SRV_NAME", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS")


@dataclass(frozen=True, slots=True)
class Settings:
    """The values of the flags. Times are in seconds."""

    endpoints: tuple[str, ...]
    write_out: str
    hex: bool
    dial_timeout: float
    command_timeout: float
    command_timeout_given: bool
    keepalive_time: float
    keepalive_timeout: float
    max_request_bytes: int
    max_recv_bytes: int
    insecure_transport: bool
    insecure_skip_tls_verify: bool
    cacert: str
    cert: str
    key: str
    user: str
    password: str
    auth_jwt_token: str

    def at(self, *endpoints: str) -> Settings:
        return replace(self, endpoints=endpoints)

    def with_password(self) -> Settings:
        """Prompts for the password if one is needed, so that the result never does."""
        if self.password or not self.user:
            return self
        return replace(self, user=":".join(credentials(self.user, "", "Password")))

    def url(self, endpoint: str) -> str:
        """The endpoint with a scheme. Without one it is https if there is any TLS setting, as in etcdctl."""
        if "://" in endpoint or endpoint.startswith(("unix:", "unixs:")) or is_directory(endpoint):
            return endpoint
        asked = self.cacert or self.cert or self.key or self.insecure_skip_tls_verify or not self.insecure_transport
        return f"https://{endpoint}" if asked else endpoint

    def options(self) -> dict[str, Any]:
        """The arguments for `trimaran.connect`. Prompts for the password if one is needed."""
        from trimaran_client.remote.settings import KEEPALIVE_S_MIN  # only now: --help loads this module too

        name, password = credentials(self.user, self.password, "Password")
        return {
            "user": "" if self.auth_jwt_token else name,
            "password": "" if self.auth_jwt_token else password,
            "token": self.auth_jwt_token,
            "ca_file": self.cacert or None,
            "cert_file": self.cert or None,
            "key_file": self.key or None,
            "verify": not self.insecure_skip_tls_verify,
            "dial_timeout_s": self.dial_timeout,
            "timeout_s": self.command_timeout,
            "keepalive_interval_s": max(self.keepalive_time, KEEPALIVE_S_MIN),
            "keepalive_timeout_s": self.keepalive_timeout,
            **({"send_bytes_max": self.max_request_bytes} if self.max_request_bytes else {}),
            **({"receive_bytes_max": self.max_recv_bytes} if self.max_recv_bytes else {}),
        }


def credentials(user: str, password: str, prompt: str) -> tuple[str, str]:
    """Name and password from `--user name[:password]` and `--password`.

    Prompts for a missing password, without echoing it.
    """
    if not user:
        return "", ""
    if password:
        return user, password
    name, colon, written = user.partition(":")
    return name, written if colon else prompt_password(prompt)


def _option(*names: str, **kwargs: Any) -> click.Option:
    name = names[-1].lstrip("-").replace("-", "_")
    kwargs.setdefault("show_default", True)
    return click.Option((*names, _PREFIX + name), envvar=f"ETCDCTL_{name.upper()}", **kwargs)


def _flag(*names: str, default: bool = False, **kwargs: Any) -> click.Option:
    return _option(*names, type=GoBool(), default=default, show_default=default, metavar="", **kwargs)


def _text(*names: str, **kwargs: Any) -> click.Option:
    return _option(*names, default="", show_default=False, **kwargs)


def global_options() -> list[click.Option]:
    return [
        _option(
            "--endpoints",
            default="127.0.0.1:2379",
            help="Comma-separated server endpoints, or a data directory such as ./data.",
        ),
        _option(
            "-w",
            "--write-out",
            default="simple",
            metavar="FORMAT",
            shell_complete=lambda _ctx, _param, begun: [each for each in FORMATS if each.startswith(begun)],
            help=f"Output format: {', '.join(FORMATS)}.",
        ),
        _flag("--hex", help="Print byte strings in hexadecimal."),
        _option("--dial-timeout", type=Duration(), default="2s", help="Timeout for connecting."),
        _option(
            "--command-timeout",
            type=Duration(),
            default="5s",
            help="Timeout for a short-running command, excluding the dial timeout.",
        ),
        _option(
            "--keepalive-time",
            type=Duration(),
            default="2s",
            help="Idle time after which the connection is checked with a ping. Less than 6s counts as 6s.",
        ),
        _option("--keepalive-timeout", type=Duration(), default="6s", help="Timeout for a keepalive ping."),
        _option(
            "--max-request-bytes",
            type=Integer(),
            default=0,
            show_default="2 MiB",
            help="Maximum size of a request, in bytes.",
        ),
        _option(
            "--max-recv-bytes",
            type=Integer(),
            default=0,
            show_default="2 GiB",
            help="Maximum size of a response, in bytes.",
        ),
        _flag("--insecure-transport", default=True, help="Disable TLS for endpoints without a scheme."),
        _flag("--insecure-skip-tls-verify", help="Skip server certificate verification. For tests only."),
        _text("--cacert", help="PEM file with the CA certificates to trust."),
        _text("--cert", help="PEM file with the client certificate."),
        _text("--key", help="PEM file with the private key."),
        _text("--user", help="User to log in as: NAME[:PASSWORD]. Prompts if the password is missing."),
        _text("--password", help="Password, if --user does not contain it."),
        _text("--auth-jwt-token", help="Authentication token to use instead of a user and password."),
        _flag("--debug", hidden=True, help="Accepted for compatibility with etcdctl; has no effect."),
        _flag(
            "--insecure-discovery",
            default=True,
            hidden=True,
            help="Accepted for compatibility with etcdctl; has no effect.",
        ),
    ]


_OPTIONS = global_options()
#: The global flags that need no value, for code that parses a command line from its beginning.
BOOLEANS = frozenset(name for option in _OPTIONS if isinstance(option.type, GoBool) for name in option.opts)
VALUED = frozenset(name for option in _OPTIONS if not isinstance(option.type, GoBool) for name in option.opts)


def with_settings(function: Callable[..., None], name: str | None, **attributes: Any) -> CtlCommand:
    """A command with the function's own parameters and the global flags, which it gets as its first argument."""

    @wraps(function)
    def run(**params: Any) -> None:
        given = {each.removeprefix(_PREFIX): params.pop(each) for each in list(params) if each.startswith(_PREFIX)}
        function(_settings(given, click.get_current_context()), **params)

    made = click.command(name, cls=CtlCommand, **attributes)(run)
    made.params.extend(global_options())
    return made


def command(
    name: str, *, words: str = "", runs_program: bool = False, **attributes: Any
) -> Callable[[Callable[..., None]], CtlCommand]:
    """A command that gets the `settings`, its arguments unchanged (`words`), and its own flags.

    The command itself checks the number of arguments, because etcdctl has a different error message for each command.
    """

    def decorate(function: Callable[..., None]) -> CtlCommand:
        wrapped = click.argument("words", nargs=-1, metavar=words)(function)
        return with_settings(wrapped, name, runs_program=runs_program, **attributes)

    return decorate


def current_endpoints() -> tuple[str, ...]:
    """The endpoints of the running command, for code that has no `Settings`."""
    ctx = click.get_current_context(silent=True)
    return endpoint_list(ctx.params.get(f"{_PREFIX}endpoints", "") if ctx else "")


def endpoint_list(text: str) -> tuple[str, ...]:
    """Raises Failed."""
    try:
        return tuple(split_endpoints(text))
    except ValueError as error:
        raise Failed(str(error), next_step='write it as URL,URL or "URL","URL"') from error


def _refuse_other_store(*, has_endpoints: bool) -> None:
    """Raises Failed for an unsupported variable with which etcdctl would use another store than this command."""
    if os.environ.get("ETCDCTL_API") == "2":
        raise Failed("ETCDCTL_API=2 selects etcd's v2 keys, which are not supported", EXIT_BAD_ARGS, "unset it")
    variables = ["ETCDCTL_DISCOVERY_SRV"]  # in etcdctl, it overrides even --endpoints
    if not has_endpoints:
        variables += _WEAK_VARIABLES
    for variable in variables:
        if os.environ.get(variable):
            step = "unset it, and list the cluster's members in --endpoints or ETCDCTL_ENDPOINTS"
            raise Failed(f"{variable} is set, but is not supported", EXIT_BAD_ARGS, step)


def _is_given(ctx: click.Context, name: str) -> bool:
    source = ctx.get_parameter_source(_PREFIX + name)
    return source is not None and source is not click.core.ParameterSource.DEFAULT


def _settings(given: dict[str, Any], ctx: click.Context) -> Settings:
    if given["write_out"] not in FORMATS:
        raise Failed("unsupported output format", EXIT_BAD_FEATURE, f"--write-out must be one of {', '.join(FORMATS)}")
    for each in ("debug", "insecure_discovery"):
        del given[each]
    _refuse_other_store(has_endpoints=_is_given(ctx, "endpoints"))
    endpoints = endpoint_list(given.pop("endpoints"))
    return Settings(endpoints=endpoints, command_timeout_given=_is_given(ctx, "command_timeout"), **given)
