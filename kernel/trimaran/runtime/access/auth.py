"""The auth plugins of a replica. Quick calls run on the loop, password hashing on threads."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from typing import Any, TypeVar

import trio

from trimaran.api.call import Call
from trimaran.api.errors import StatusCode, StatusError, TokenPending
from trimaran.hooks.auth import (
    AuthError,
    AuthOptions,
    AuthPlugin,
    Bearer,
    Caller,
    Callers,
    LocalTokens,
    Passwords,
    StampedTokens,
    Tokens,
    UserPasswords,
)
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.member.access.auth_port import NoProviders
from trimaran.member.member import Member
from trimaran.runtime.access.passwords import AuthOwner, OpenedPlugins, PasswordChecks
from trimaran.runtime.access.policy import Policies
from trimaran.runtime.base.config import AUTH_CALLERS, AUTH_PASSWORDS, AUTH_TOKENS, ConfigError, NodeConfig
from trimaran.runtime.base.system import SYSTEM

T = TypeVar("T")

_NO_GROUPS: frozenset[str] = frozenset()


class CombinedTokens:
    """Tokens from elsewhere, and those that this cluster issues to users with a password."""

    def __init__(self, foreign: Tokens, issued: LocalTokens) -> None:
        self.survives_revisions = foreign.survives_revisions
        self._foreign = foreign
        self.issued = issued
        self._foreign_groups = getattr(foreign, "groups_of_token", None)
        self.is_pending = getattr(foreign, "is_pending", None)

    def issue(self, user: str, auth_revision: int) -> str:
        return self.issued.issue(user, auth_revision)

    def adopt(self, token: str, user: str, auth_revision: int) -> None:
        self.issued.adopt(token, user, auth_revision)

    def resolve(self, token: str) -> Bearer | None:
        return self.issued.resolve(token) or self._foreign.resolve(token)

    def groups_of_token(self, token: str) -> frozenset[str]:
        if self._foreign_groups is None or self.issued.resolve(token):
            return _NO_GROUPS
        groups: frozenset[str] = self._foreign_groups(token)
        return groups

    def forget(self, user: str) -> None:
        self.issued.forget(user)
        self._foreign.forget(user)

    def forget_all(self) -> None:
        self.issued.forget_all()
        self._foreign.forget_all()


class AuthProviders:
    """Implements the member's AuthPort with open plugins. Create it on the trio thread."""

    def __init__(self, opened: OpenedPlugins, turns: AuthOwner, log: Logger) -> None:
        self.tokens_survive = opened.tokens.survives_revisions
        self.tokens_local = isinstance(opened.tokens, LocalTokens)
        self.passwords_elsewhere = opened.elsewhere is not None
        self._tokens, self._callers = opened.tokens, opened.callers
        self._issued = opened.tokens.issued if isinstance(opened.tokens, CombinedTokens) else opened.tokens
        self._token_groups = getattr(opened.tokens, "groups_of_token", None)
        self._is_pending = getattr(opened.tokens, "is_pending", None)
        self._log = log
        threads = self._passwords = PasswordChecks(opened, turns, log, self._failed)
        self.hash, self.verify, self.close = threads.hash, threads.verify, threads.close
        if isinstance(opened.tokens, StampedTokens):
            opened.tokens.use_stamps(partial(_stamp, turns.member))

    def _failed(self, error: Exception) -> StatusError:
        """Log a plugin's exception, and return the client's error: the bug ends the call, not the replica.

        The client does not get its text, which may quote a password.
        """
        self._log.error("auth_plugin_failed", error=type(error).__name__, next_step="see the plugin's documentation")
        return StatusError(StatusCode.INTERNAL, "trimaran: the auth plugin failed; see the member's log")

    # On the loop.

    def issue(self, user: str, revision: int) -> str:
        try:
            return self._tokens.issue(user, revision)
        except AuthError as error:
            raise StatusError(StatusCode.FAILED_PRECONDITION, f"trimaran: {error}") from error
        except Exception as error:
            raise self._failed(error) from error

    def adopt(self, token: str, user: str, revision: int) -> None:
        try:
            # A token may arrive twice: from its issuer, and as the result of a lookup.
            if isinstance(self._issued, LocalTokens) and self._issued.resolve(token) is None:
                self._issued.adopt(token, user, revision)
        except Exception as error:
            self._failed(error)  # the token stays unknown, so its client logs in again

    def resolve_local(self, token: str) -> tuple[str, int] | None:
        try:
            return self._issued.resolve(token) if self.tokens_local else None
        except Exception as error:
            raise self._failed(error) from error

    def resolve(self, token: str) -> tuple[str, int] | None:
        try:
            bearer = self._tokens.resolve(token)
            if bearer is not None or self._is_pending is None or not self._is_pending(token):
                return bearer
        except Exception as error:
            raise self._failed(error) from error
        raise TokenPending

    def identify(self, call: Call) -> str | None:
        return self._identified(call)[0]

    def _identified(self, call: Call) -> tuple[str | None, Callers | None]:
        caller = Caller(call.peer, call.common_name, call.metadata)
        try:
            for each in self._callers:
                user = each.identify(caller)
                if user is not None:
                    return user, each
        except Exception as error:
            raise self._failed(error) from error
        return None, None

    def groups_of_token(self, token: str) -> frozenset[str]:
        return self._groups(self._token_groups, token)

    def groups_of_caller(self, call: Call) -> frozenset[str]:
        find = getattr(self._identified(call)[1], "groups_of_caller", None)
        return self._groups(find, Caller(call.peer, call.common_name, call.metadata))

    def _groups(self, find: Callable[[T], frozenset[str]] | None, credential: T) -> frozenset[str]:
        try:
            groups = _NO_GROUPS if find is None else find(credential)
            if isinstance(groups, str):
                raise TypeError("groups must be a frozenset of names")
            return frozenset(groups)
        except Exception as error:
            raise self._failed(error) from error

    def forget(self, user: str) -> None:
        self._tokens.forget(user)

    def forget_all(self) -> None:
        self._tokens.forget_all()


def _stamp(member: Member, name: str) -> str:
    """A digest of the cluster ID, which a restore changes, and the password hash, whose secret salt prevents guessing."""
    user = member.machine.auth.user(name)
    return sha256(b"%x %b" % (member.cluster_id, b"-" if user is None else user.password)).hexdigest()[:32]


class ClosedProviders(NoProviders):
    """A placeholder if the default plugins are not installed. There is nothing to close."""

    async def close(self) -> None:
        """Does nothing: there are no threads."""


def open_plugins(
    config: NodeConfig, plugins: Plugins, log: Logger, policies: Policies | None = None
) -> OpenedPlugins | PluginError:
    """Open the configured plugins. Raises ConfigError, PluginError or AuthError for plugins that the configuration
    names. `policies` gets their collectors and closers.

    If a default plugin is not installed, its error is returned instead: it only matters if auth is on, which is known
    later.
    """
    try:
        return _open_all(config, plugins, policies or Policies(log))
    except PluginError as error:
        if config.auth_token or config.auth_passwords or config.auth_callers:
            raise
        return error


def make_providers(
    opened: OpenedPlugins | PluginError,
    turns: AuthOwner,
    log: Logger,
    *,
    needed: bool,
) -> AuthProviders | ClosedProviders:
    """Wrap the auth plugins. Without them, signing in fails; if they are `needed` (auth is on), this raises PluginError."""
    if isinstance(opened, OpenedPlugins):
        return AuthProviders(opened, turns, log)
    if needed:
        raise opened
    log.debug("auth_plugins_missing", reason=str(opened))
    return ClosedProviders(str(opened))


def _open_all(config: NodeConfig, plugins: Plugins, policies: Policies) -> OpenedPlugins:
    opening = _Opening(config, plugins, policies)
    tokens = opening.give_tokens(*token_setting(config.auth_token))
    passwords, elsewhere = opening.give_passwords(config.auth_passwords or AUTH_PASSWORDS)
    wanted = config.auth_callers
    if wanted is None:
        wanted = (AUTH_CALLERS,) if config.client_tls.client_cert_auth else ()
    return OpenedPlugins(passwords, tokens, [opening.give(each, "callers") for each in wanted], elsewhere)


class _Opening:
    def __init__(self, config: NodeConfig, plugins: Plugins, policies: Policies) -> None:
        self._config = config
        self._plugins = plugins
        self._policies = policies

    def give_tokens(self, wanted: str | AuthPlugin, options: Mapping[str, Any]) -> Tokens:
        plugin = self._plugins.auth(wanted)
        tokens: Tokens = self.give(plugin, "tokens", options)
        return tokens if plugin.issues_tokens else CombinedTokens(tokens, self.give(AUTH_TOKENS, "tokens"))

    def give_passwords(self, wanted: str | AuthPlugin) -> tuple[Passwords, UserPasswords | None]:
        """Open the stored and external password checks. If the plugin lacks the former, the default one is used."""
        plugin = self._plugins.auth(wanted)
        if plugin.open_user_passwords is None:
            return self.give(plugin, "passwords"), None
        stored = plugin if plugin.open_passwords is not None else AUTH_PASSWORDS
        return self.give(stored, "passwords"), self.give(plugin, "user_passwords")

    def give(self, wanted: str | AuthPlugin, what: str, options: Mapping[str, Any] | None = None) -> Any:
        """The plugin's part of this kind: passwords, tokens or callers."""
        config, policies = self._config, self._policies
        plugin = self._plugins.auth(wanted)
        opener: Callable[[AuthOptions], Any] | None = getattr(plugin, f"open_{what}")
        if opener is None:
            raise ConfigError(
                f"auth plugin {plugin.name} does not provide {what}: `trimaran plugins` lists what is installed"
            )
        table = {**config.plugin_options.get(f"auth.{plugin.name}", {}), **(options or {})}
        return opener(
            AuthOptions(
                data_dir=config.data_dir,
                log=policies.log,
                now=trio.current_time,
                unix_time=SYSTEM.get().unix_time,
                token_ttl_s=config.auth_token_ttl_s,
                options=make_options(plugin, table),
                add_metrics=lambda collect: policies.collectors.append((plugin.name, collect)),
                on_close=lambda job: policies.closers.append((plugin.name, job)),
            )
        )


def token_setting(setting: str | AuthPlugin) -> tuple[str | AuthPlugin, dict[str, str]]:
    """Parse `--auth-token` (etcd's syntax, name and options): `jwt,pub-key=...,sign-method=...`. Raises ConfigError."""
    if isinstance(setting, AuthPlugin):
        return setting, {}
    if "," not in setting:  # splitting would turn a GivenName into a plain one
        return setting or AUTH_TOKENS, {}
    name, *parts = setting.split(",")
    options: dict[str, str] = {}
    for part in parts:
        option, equals, value = part.partition("=")
        if not (option and equals):
            raise ConfigError(f"--auth-token has {part!r} after {name}: write name,option=value,option=value")
        options[option.replace("-", "_")] = value
    return name, options
