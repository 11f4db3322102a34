"""Loads the policy file, and reloads it when its content changes.

The content is compared rather than the modification time, so it does not matter how the file is replaced. A change
counts only when two polls in a row have read it, so that a file that is being written in place is not used.
"""

from __future__ import annotations

import hashlib
from functools import partial
from pathlib import Path

from trimaran.hooks.policy import Action, Decision, Family, PolicyContext, Principal, counter, gauge
from trimaran_policy.lint import check_denials, warnings
from trimaran_policy.policy import Policy
from trimaran_policy.roles import parse


class PolicyFile:
    """Raises ValueError if the file is unreadable or invalid. `poll` runs on a thread, the rest on the member's."""

    def __init__(self, path: Path, context: PolicyContext) -> None:
        self._path = path
        self._context = context
        #: What the last poll read, and what was last loaded or reported as broken.
        self._seen = self._handled = self._read()
        self._broken = False
        self._reloads = 0
        self._failures = 0
        self._policy = self._load(self._seen)
        context.report_rules(self._policy.digest)

    def authorize(self, principal: Principal, action: Action) -> Decision | None:
        return self._policy.authorize(principal, action)

    def poll(self) -> None:
        previous, self._seen = self._seen, self._read()
        if self._seen != previous or self._seen == self._handled:
            return
        self._handled = self._seen
        try:
            policy = self._load(self._seen)
        except ValueError as error:
            self._broken = True
            self._failures += 1
            self._context.log.error(
                "policy_reload_failed", reason=str(error), effect="the last valid policy stays in use"
            )
            return
        self._context.rules_changed(partial(self._switch, policy))
        self._broken = False

    def metrics(self) -> list[Family]:
        return [
            gauge(
                "trimaran_policy_file_valid",
                "0 while the policy file is broken and an older version is in use.",
                int(not self._broken),
            ),
            gauge(
                "trimaran_policy_file_rules",
                "Allow and deny rules in use.",
                self._policy.allow_count + self._policy.deny_count,
            ),
            counter(
                "trimaran_policy_file_reloads_total", "Changes of the policy file that took effect.", self._reloads
            ),
            counter(
                "trimaran_policy_file_reload_failures_total",
                "Changes of the policy file that were refused.",
                self._failures,
            ),
        ]

    def _switch(self, policy: Policy) -> None:
        self._policy = policy
        self._reloads += 1
        self._context.report_rules(policy.digest)

    def _read(self) -> bytes | str:
        """The file's content, or the reason why it cannot be read."""
        try:
            return self._path.read_bytes()
        except OSError as error:
            return error.strerror or str(error)

    def _load(self, content: bytes | str) -> Policy:
        if isinstance(content, str):
            raise ValueError(f"cannot read the policy file {self._path}: {content}")  # noqa: TRY004 - an I/O error
        try:
            roles = parse(content)
            check_denials(roles, follows_stored_roles=self._context.follows_stored_roles)
        except ValueError as error:
            raise ValueError(f"policy file {self._path}: {error}") from error
        for warning in warnings(roles):
            self._context.log.warning("policy_rule_suspicious", file=str(self._path), reason=warning)
        policy = Policy(roles)
        self._context.log.info(
            "policy_loaded",
            file=str(self._path),
            sha256=hashlib.sha256(content).hexdigest(),
            digest=policy.digest,
            roles=policy.role_count,
            allow_rules=policy.allow_count,
            deny_rules=policy.deny_count,
        )
        return policy
