from dataclasses import dataclass
from threading import Lock

import casbin

from trimaran.hooks import hookimpl
from trimaran.hooks.policy import Action, Authorizer, AuthorizerPlugin, Decision, PolicyContext, Principal, allow


@dataclass(frozen=True)
class Options:
    model: str = "model.conf"
    policy: str = "policy.csv"


def open_casbin(context: PolicyContext) -> Authorizer:
    enforcer = casbin.Enforcer(context.options.model, context.options.policy)
    enforcer.add_function("within", lambda action, prefix: not action.key or action.within(prefix.encode()))
    lock = Lock()  # Casbin calls ast.parse, which fails on several threads at once in some Python releases

    def authorize(principal: Principal, action: Action) -> Decision | None:
        subjects = [f"user:{principal.name}", *(f"group:{group}" for group in sorted(principal.groups))]
        results = (enforcer.enforce_ex(subject, action.verb.value, action) for subject in subjects)
        with lock:
            return next((allow(", ".join(rule)) for allowed, rule in results if allowed), None)

    return Authorizer(authorize, cache_s=60)  # not inline: Casbin scans all rules


@hookimpl
def trimaran_authorizer() -> AuthorizerPlugin:
    return AuthorizerPlugin("casbin", "asks a Casbin model and policy", open_casbin, Options)
