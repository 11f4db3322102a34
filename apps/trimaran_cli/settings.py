"""The sources of settings: flags, variables, a file, and defaults, in this order.

Also tracks where each value comes from. Owns the click classes for commands with settings, and the errors for invalid
values, which name the source and the closest valid spelling. The order is: a flag, TRIMARAN_X, ETCD_X, the file,
TRIMARAN_FALLBACK_X (fallbacks.py), the default. If etcd has a configuration file, it ignores flags and variables; here
flags and TRIMARAN_X override etcd's file too, and ETCD_X is ignored if there is one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from difflib import get_close_matches
from pathlib import Path
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from trimaran.file_status import is_dir, seems
from trimaran.node import ConfigError, NodeConfig
from trimaran_cli import fallbacks
from trimaran_cli.health_check import SOCKET_VARIABLE
from trimaran_cli.plugin_flags import DROPPED, PluginFlag
from trimaran_cli.protections import WEAKENS
from trimaran_cli.values import FALSE, TRUE, Parsed, UserPath
from trimaran_settings.config_file import ConfigFile, ConfigFileError, read_config_file
from trimaran_settings.doubts import doubts
from trimaran_settings.etcd_settings import ALIASES, OFF, SWITCHES, UNSUPPORTED, own_name, refusal
from trimaran_settings.file_names import has_config_name
from trimaran_settings.model import PLUGIN_KINDS, SETTINGS
from trimaran_settings.plugin_options import with_option
from trimaran_settings.protections import ADOPT_VARIABLE, FORGET_VARIABLE
from trimaran_settings.syntax import BOOLEAN

F = TypeVar("F", bound=Callable[..., Any])

OWN_PREFIX = "TRIMARAN_"
ETCD_PREFIX = "ETCD_"
_FILE = "trimaran.config_file"
_VARIABLES = "trimaran.variables"
_UNSUPPORTED = "trimaran.lacking"
_NAME = "trimaran.name"
_CONFIG_FILE = "config-file"
#: What `snapshot restore` and `migrate` take from a member's table, besides its storage.
_OF_NEW_MEMBER = {
    "name",
    "data_dir",
    "wal_dir",
    "initial_advertise_peer_urls",
    "initial_cluster",
    "initial_cluster_token",
}
#: The minimum similarity of a misspelled name to a correct one.
_NEAR = 0.8
#: Kubernetes sets such variables for each Service, so one named trimaran causes TRIMARAN_SERVICE_HOST.
_OF_KUBERNETES = re.compile(r"_SERVICE_HOST$|_PORT($|_)")
_FLAG_IN_TEXT = re.compile(r"--([a-z][a-z0-9-]*[a-z0-9])")


def variable(prefix: str, setting: str) -> str:
    return prefix + setting.upper().replace("-", "_")


class SettingOption(click.Option):
    """A flag with its variables. Remembers which variable was used."""

    @property
    def setting(self) -> str:
        return max(self.opts, key=len).removeprefix("--")

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        for name in self._variables(ctx):
            value = os.environ.get(name)
            if value:
                ctx.meta.setdefault(_VARIABLES, {})[self.setting] = name
                return value
        return None

    def parsed(self, ctx: click.Context, text: str) -> Any:
        """The value of a variable's text. Raises click.BadParameter."""
        return self.type_cast_value(ctx, self.type.split_envvar_value(text) if self.multiple else text)

    def overridden(self, ctx: click.Context) -> dict[str, Any]:
        """The values in variables and in the file that are not in use, by source. Invalid ones are left out."""
        found: dict[str, Any] = {}
        for name in self._variables(ctx):
            if text := os.environ.get(name):
                with suppress(click.BadParameter):  # it has no effect, so it must not prevent the start
                    found[name] = self.parsed(ctx, text)
        if self.name in (ctx.default_map or {}):
            found[ctx.meta[_FILE].place(self.setting)] = (ctx.default_map or {})[self.name]
        found.pop(source_of(ctx, self), None)
        return found

    def _variables(self, ctx: click.Context) -> list[str]:
        own = variable(OWN_PREFIX, self.setting)
        file: ConfigFile | None = ctx.meta.get(_FILE)
        if file is not None and file.is_etcds:
            return [own]
        names = [self.setting, *[alias for alias, name in ALIASES.items() if name == self.setting]]
        return [own, *[variable(ETCD_PREFIX, name) for name in names]]


class _PluginSetting(PluginFlag, SettingOption):
    pass


def setting_flag(name: str, **options: Any) -> Callable[[F], F]:
    """The flag of a setting, with its variables."""
    key, (_, form, (text, default, shown), _) = SETTINGS[name].key, SETTINGS[name]
    if form is BOOLEAN:
        flag = f"--{key}/--no-{key}"
    else:
        flag, options = f"--{key}", {"type": Parsed(form), "multiple": form.repeated, **options}
    options |= {"cls": _PluginSetting} if name in PLUGIN_KINDS else {}
    return setting(flag, default=default, help=text, show_default=shown or default != "", **options)


def setting(*names: str, **options: Any) -> Callable[[F], F]:
    """A flag that can also be set by its variables."""
    return click.option(*names, **{"cls": SettingOption, "show_default": True, **options})


class _FileOption(click.Option):
    """`--config-file`. It is read first, but needs the member's name."""

    def handle_parse_result(self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]) -> Any:
        names = (opts.get("name"), *(os.environ.get(variable(prefix, "name")) for prefix in (OWN_PREFIX, ETCD_PREFIX)))
        ctx.meta[_NAME] = next((name for name in names if name and isinstance(name, str)), None)
        return super().handle_parse_result(ctx, opts, args)


def file_flag(callback: Callable[..., Any], text: str) -> Callable[[F], F]:
    """The `--config-file` flag. The command gets the file's tables as `plugin_options`."""
    return click.option(
        "--config-file",
        "plugin_options",
        cls=_FileOption,
        type=UserPath(dir_okay=False, path_type=Path),
        envvar=[variable(prefix, _CONFIG_FILE) for prefix in (OWN_PREFIX, ETCD_PREFIX)],
        callback=callback,
        is_eager=True,
        show_default=False,
        help=text,
    )


def serve_flags(command: F) -> F:
    """A flag for every setting."""
    for name in reversed(list(SETTINGS)):
        command = setting_flag(name)(command)
    text = "Configuration file: TOML with these flags as keys and a table for each plugin's options, or etcd's YAML."
    return file_flag(take_file, text)(command)


class SettingsCommand(click.Command):
    """A command whose parameters are settings.

    Also accepts a boolean flag with a value, `--pre-vote=false`, like Go.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        params, ctx.meta[DROPPED] = self.get_params(ctx), []
        names = {name for param in params for name in param.opts}
        known = _without_unsupported(ctx, names, [_two_dashes(names, word) for word in args])
        rest = super().parse_args(ctx, [_to_click_syntax(params, _translate_name(word)) for word in known])
        if not ctx.resilient_parsing:
            _take_fallbacks(ctx)
            _take_health_socket(ctx)
        return rest

    def make_context(self, *args: Any, **kwargs: Any) -> click.Context:
        try:
            return super().make_context(*args, **kwargs)
        except click.BadParameter as error:
            raise _with_source(error) from error


def _options(ctx: click.Context) -> dict[str, SettingOption]:
    """The command's settings, by keyword."""
    return {param.name or "": param for param in ctx.command.params if isinstance(param, SettingOption)}


def _take_fallbacks(ctx: click.Context) -> None:
    options = _options(ctx)
    sources = {name: source for name, option in options.items() if (source := source_of(ctx, option))}
    applied = fallbacks.applicable(sources)
    for name, fallback in applied.items():
        ctx.set_parameter_source(name, ParameterSource.ENVIRONMENT)
        ctx.meta.setdefault(_VARIABLES, {})[options[name].setting] = fallback
        ctx.params[name] = options[name].parsed(ctx, os.environ[fallback])
    try:
        fallbacks.check_listeners(applied, ctx.params)
        if sources.get("data_dir") not in (None, "--data-dir", variable(OWN_PREFIX, "data-dir")):
            fallbacks.check_data_dir(ctx.params["data_dir"])
    except ConfigError as error:
        raise click.UsageError(with_places(ctx, str(error)), ctx) from error


def _take_health_socket(ctx: click.Context) -> None:
    """Set the health socket from its variable, overriding the file: the health check reads the same variable."""
    if path := os.environ.get(SOCKET_VARIABLE):
        tables = ctx.params["plugin_options"] or {}
        ctx.params["plugin_options"] = with_option(tables, "frontend.etcd.health_socket", path)


def option_source(ctx: click.Context, table: str, name: str, value: Any) -> str:
    """The variable or the file that gives a plugin's option this value; empty if a setting does."""
    if (table, name, value) == ("frontend.etcd", "health_socket", os.environ.get(SOCKET_VARIABLE)):
        return SOCKET_VARIABLE
    file: ConfigFile | None = ctx.meta.get(_FILE)
    return str(file.path) if file and file.plugin_options.get(table, {}).get(name) == value else ""


def _two_dashes(names: set[str], word: str) -> str:
    """Accepts flags with one dash, like Go."""
    name = f"-{word.partition('=')[0]}"
    is_flag = name in names or name.removeprefix("--") in ALIASES or own_name(name.removeprefix("--")) in UNSUPPORTED
    return f"-{word}" if len(name) > 3 and is_flag else word


def _without_unsupported(ctx: click.Context, names: set[str], words: list[str]) -> list[str]:
    """Remove etcd's flags that trimaran does not support, and record them. Raises for one that cannot be ignored."""
    kept: list[str] = []
    left = iter(words)
    for word in left:
        flag, equals, value = word.partition("=")
        setting = own_name(flag.removeprefix("--"))
        if not flag.startswith("--") or flag in names or setting not in UNSUPPORTED:
            kept.append(word)
            continue
        if not equals:
            value = "true" if setting in SWITCHES else next(left, "")
        if reason := refusal(flag, setting, value):
            raise click.UsageError(reason, ctx)
        if value not in OFF:
            ctx.meta.setdefault(_UNSUPPORTED, []).append(f"{flag}: trimaran does not support {setting}")
    return kept


def _translate_name(word: str) -> str:
    """Translate the name of a flag that is, or was, experimental in etcd."""
    name, equals, value = word.removeprefix("--").partition("=")
    return f"--{ALIASES[name]}{equals}{value}" if word.startswith("--") and name in ALIASES else word


def _to_click_syntax(params: list[click.Parameter], word: str) -> str:
    name, equals, value = word.partition("=")
    for param in params if equals else ():
        if isinstance(param, click.Option) and param.is_flag and name in param.opts:
            if value in TRUE:
                return name
            if value in FALSE and param.secondary_opts:
                return param.secondary_opts[0]
    return word


def _with_source(error: click.BadParameter) -> click.BadParameter:
    param, ctx, hint, text = error.param, error.ctx, error.param_hint, error.message
    if isinstance(param, SettingOption) and ctx is not None:
        place = source_of(ctx, param)
        if place and not place.startswith("--"):
            hint = f"{place} (--{param.setting})"
    return click.BadParameter(text, ctx, param, hint)


def source_of(ctx: click.Context, param: click.Parameter) -> str:
    """The source of a parameter's value: a flag, a variable, a file and its line, or empty for the default."""
    source = ctx.get_parameter_source(param.name or "")
    setting = param.setting if isinstance(param, SettingOption) else ""
    if source is ParameterSource.COMMANDLINE:
        return f"--{setting}"
    if source is ParameterSource.ENVIRONMENT:
        return str(ctx.meta.get(_VARIABLES, {}).get(setting, param.envvar))
    if source is ParameterSource.DEFAULT_MAP:
        file: ConfigFile = ctx.meta[_FILE]
        return file.place(setting)
    return ""


def with_places(ctx: click.Context, text: str) -> str:
    """Add the sources of the settings that an error message names, if they are not on the command line."""
    params = {param.setting: param for param in ctx.command.params if isinstance(param, SettingOption)}
    places = [
        f"--{name} is set in {place}"
        for name in dict.fromkeys(_FLAG_IN_TEXT.findall(text))
        if name in params and (place := source_of(ctx, params[name])) and not place.startswith("--")
    ]
    return f"{text} ({', '.join(places)})" if places else text


def take_file(
    ctx: click.Context, _param: click.Parameter, path: Path | None, *, others: bool = False
) -> Mapping[str, Mapping[str, Any]]:
    """Use the file's settings as the defaults of the flags; returns the plugins' tables.

    `others`: the file may have settings that this command does not have.
    """
    if path is None:
        return {}
    wanted = {param.name for param in ctx.command.params if isinstance(param, SettingOption)}
    try:
        file = read_config_file(path, ctx.meta.get(_NAME), needs_member=not others or _needs_member(ctx))
        names = {param.name for param in ctx.command.params}
        if file.is_members and "initial_cluster" in names:
            wanted |= _OF_NEW_MEMBER if file.values.get("order", "raft") == "raft" else {"order", "order_option"}
        elif file.is_members and "initial_advertise_peer_urls" in names:
            wanted |= {"name", "initial_advertise_peer_urls"}
        defaults = file.settings(wanted if others else None)
    except ConfigFileError as error:
        raise click.UsageError(str(error), ctx) from error
    ctx.meta[_FILE] = file
    ctx.default_map = {**(ctx.default_map or {}), **defaults}
    return file.plugin_options


def require_destination(ctx: click.Context) -> None:
    """Raise UsageError if the data would go to a directory that the member would never read, or would mistake for its own."""
    if (target := ctx.params.get("data_dir")) and _is_other_location(Path(target)):
        raise click.UsageError(
            f"--data-dir {target} looks like a member's configuration file or a URL, not a directory: "
            "for PostgreSQL or a cluster, see docs/backup.md#restore",
            ctx,
        )
    file: ConfigFile | None = ctx.meta.get(_FILE)
    order = (file and file.values.get("order")) or "raft"
    sources = {ctx.get_parameter_source(name) for name in ("order", "data_dir")}
    if order != "raft" and sources == {ParameterSource.DEFAULT}:
        raise click.UsageError(
            f'the configuration file has order = "{order}": pass --order {order} to restore there, '
            "or --data-dir to restore into a directory",
            ctx,
        )


def _is_other_location(path: Path) -> bool:
    """An application that opens member.toml would silently leave its cluster for a directory with that name."""
    is_like_url = re.match(r"\w\w+:/", path.as_posix()) is not None
    return has_config_name(str(path)) or (is_like_url and not seems(is_dir, path))


def warn_of_unused_member_settings(ctx: click.Context, *, into_log: bool) -> None:
    """Warn of unused settings. A file without `[members]` may describe the old member, so only its plugins are used.

    `into_log`: the new cluster is created in a shared log, where a member's name, directories and URLs do not matter.
    Raises UsageError if the file would put the data in the wrong place.
    """
    file: ConfigFile | None = ctx.meta.get(_FILE)
    if file is None:
        return
    is_files = ctx.get_parameter_source("data_dir") is ParameterSource.DEFAULT_MAP
    if is_files and (misplaced := file.misplaced(ctx.params["data_dir"])):
        raise click.UsageError(f"{misplaced}; or pass --data-dir", ctx)
    names = ["order_option"] if into_log else [*sorted(_OF_NEW_MEMBER), "order", "order_option"]
    if file.is_members and "initial_cluster" not in ctx.params:  # a salvaged member must not keep its token
        names = [name for name in names if name != "initial_cluster_token"]
    unset = (name for name in names if ctx.get_parameter_source(name) is ParameterSource.DEFAULT)
    defaults = {SETTINGS[name].key: ctx.params[name] for name in unset}
    if flags := [
        f"--{key}" for key, default in defaults.items() if file.values.get(key) not in (None, "", [], default)
    ]:
        click.echo(
            f"Warning: using the defaults of {', '.join(flags)}, not the values in the configuration file. "
            "To use those values, pass them as flags.",
            err=True,
        )


def members_file(ctx: click.Context) -> Path | None:
    """The command's configuration file, if it has `[members]`."""
    file: ConfigFile | None = ctx.meta.get(_FILE)
    return file.path if file and file.is_members else None


def _needs_member(ctx: click.Context) -> bool:
    """Whether the file must describe this member.

    A file that only a variable names may be meant for another command, unless this one creates a member.
    """
    names = {param.name for param in ctx.command.params}
    is_named = ctx.get_parameter_source("plugin_options") is ParameterSource.COMMANDLINE
    return "name" in names and (is_named or "initial_cluster" in names)


def refuse_variables(ctx: click.Context) -> None:
    """Raise for a misspelled TRIMARAN_ variable, and for an ETCD_ one that trimaran neither supports nor can ignore."""
    own = {variable(OWN_PREFIX, setting) for setting in _known_settings(ctx)}
    own |= {SOCKET_VARIABLE, FORGET_VARIABLE, ADOPT_VARIABLE, *fallbacks.VARIABLES}
    for name in _variable_names(OWN_PREFIX):
        if name not in own and os.environ[name]:
            _refuse_misspelled(name, own)
    file: ConfigFile | None = ctx.meta.get(_FILE)
    if file is not None and file.is_etcds:
        return  # etcd ignores variables if it has a file
    for name, value in sorted(os.environ.items()):
        if name.startswith(ETCD_PREFIX):
            setting = own_name(name.removeprefix(ETCD_PREFIX).lower().replace("_", "-"))
            if reason := refusal(name, setting, value):
                raise click.UsageError(reason, ctx)


def _known_settings(ctx: click.Context) -> set[str]:
    return {option.setting for option in _options(ctx).values()} | {_CONFIG_FILE}


def _variable_names(prefix: str) -> list[str]:
    return sorted(name for name in os.environ if name.startswith(prefix) and not _OF_KUBERNETES.search(name))


def _refuse_misspelled(name: str, known: set[str]) -> None:
    """A name that is unlike any setting's may belong to another program."""
    if name.startswith(fallbacks.PREFIX):
        raise click.UsageError(f"{name}: this setting has no fallback. Correct the name, or unset the variable")
    ending = name.removeprefix(OWN_PREFIX).upper()
    endings = [each.removeprefix(OWN_PREFIX) for each in known]
    if "_" not in ending:  # different words can be similar too: an application's STORE does not mean STORAGE
        endings = [each for each in endings if abs(len(each.replace("_", "")) - len(ending)) <= 1]
    if near := get_close_matches(ending, endings, 1, _NEAR):
        raise click.UsageError(f"unknown variable {name}. Did you mean {OWN_PREFIX}{near[0]}? Otherwise unset it")


def doubtful(ctx: click.Context, config: NodeConfig) -> tuple[str, ...]:
    """Settings that are followed, but may be mistakes, one line each."""
    return tuple(doubts(ctx.params, ctx.meta.get(_FILE), {}, config))


def not_followed(ctx: click.Context) -> list[str]:
    """Ignored settings, one line each: unsupported etcd settings, dropped plugins and protections, and ETCD_ variables."""
    file: ConfigFile | None = ctx.meta.get(_FILE)
    warnings = file.ignored() if file else []
    warnings += [*ctx.meta.get(_UNSUPPORTED, []), *ctx.meta.get(DROPPED, [])]
    warnings += _overridden_protections(ctx)
    known = _known_settings(ctx)
    for name in _variable_names(ETCD_PREFIX):
        warnings.extend(_etcd_variable_warnings(name, known, has_etcd_file=file is not None and file.is_etcds))
    return warnings


def _overridden_protections(ctx: click.Context) -> list[str]:
    """A warning for each override that may protect less. It omits the values: a plugin's options may be secret."""
    return [
        f"{source}: overridden by {source_of(ctx, option)}, which may protect less"
        for name, option in _options(ctx).items()
        if name in WEAKENS
        for source, value in option.overridden(ctx).items()
        if WEAKENS[name](ctx.params[name] or (), value)
    ]


def _etcd_variable_warnings(name: str, known: set[str], *, has_etcd_file: bool) -> list[str]:
    """These are no errors, because an environment that etcd starts in must keep working."""
    setting = name.removeprefix(ETCD_PREFIX).lower().replace("_", "-")
    setting = ALIASES.get(setting, setting)
    if own_name(setting) in UNSUPPORTED:
        return [] if os.environ[name] in OFF else [f"{name}: trimaran does not support {setting}"]
    if has_etcd_file:
        is_set = setting in known and setting != _CONFIG_FILE
        return [f"{name}: has no effect with an etcd configuration file, as in etcd"] if is_set else []
    near = get_close_matches(setting, known, 1, _NEAR)
    if setting not in known and near:
        return [f"unknown variable {name}. Did you mean {variable(ETCD_PREFIX, near[0])}?"]
    return []
