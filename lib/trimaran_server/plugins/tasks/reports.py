"""Logs one task's failures and denials, and counts the failures."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from typing import Final

import trio

from trimaran.api import errors
from trimaran.api.policy import TASK_PREFIX
from trimaran.runtime.base.config import RBAC
from trimaran_server.node import Node

#: Errors that say what is wrong without a traceback: they come from the cluster or the network, not from a bug.
_EXPECTED: Final = (errors.ApiError, OSError, trio.TooSlowError)
#: A task may handle denials itself and keep trying, so they are logged at most this often.
_DENIAL_INTERVAL_S: Final = 60.0


class Reports:
    def __init__(self, node: Node, name: str) -> None:
        self.user = TASK_PREFIX + name
        self.failures = 0
        self._node = node
        self._name = name
        self._last_traceback = ""
        self._denied_at = float("-inf")

    def failed(self, error: BaseException, **values: object) -> None:
        """Count and log a failure. Only an unexpected error gets a traceback, and not the same one twice in a row."""
        self.failures += 1
        causes = list(_leaves(error))
        if not all(isinstance(cause, _EXPECTED) for cause in causes):
            text = "".join(traceback.format_exception(error)).strip()
            if text != self._last_traceback:
                values["traceback"] = self._last_traceback = text
        if any(map(self._is_denial, causes)):
            values["next_step"] = self._how_to_grant()
        summary = "; ".join(f"{type(cause).__name__}: {cause}" for cause in causes)
        self._node.log.error("task_failed", task=self._name, error=summary, failures=self.failures, **values)

    def call_failed(self, path: str, error: errors.ApiError) -> None:
        now = self._node.replica.now()
        if self._is_denial(error) and now - self._denied_at >= _DENIAL_INTERVAL_S:
            self._denied_at = now
            self._node.log.warning("task_denied", task=self._name, rpc=path, next_step=self._how_to_grant())

    def _is_denial(self, error: BaseException) -> bool:
        if isinstance(error, errors.UserNotFound):  # etcd's error for an admin call by an unknown user
            auth = self._node.member.machine.auth
            return auth.enabled and auth.user(self.user) is None
        return isinstance(error, errors.PermissionDenied)

    def _how_to_grant(self) -> str:
        authorizers = list(self._node.config.authorization)
        ways = []
        if RBAC in authorizers:
            ways.append(
                f"run `trimaran user add {self.user} --no-password` and `trimaran user grant-role {self.user} ROLE`"
            )
        if authorizers != [RBAC]:
            ways.append(f"allow the user {self.user} in the rules of --authorization, such as the policy file")
        return f"to grant access, {', or '.join(ways)}"


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error
