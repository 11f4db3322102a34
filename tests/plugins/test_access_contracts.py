"""The built-in plugins pass the suites that plugin authors get."""

from tests.plugins.context import PUT, user
from trimaran.hooks.policy import Action, Verb
from trimaran_audit import trimaran_observer
from trimaran_limits import trimaran_admission as limits
from trimaran_policy import trimaran_authorizer
from trimaran_schema import trimaran_admission as schema
from trimaran_testing.policy import AdmissionContract, AuthorizerContract, ObserverContract, PolicyExample, put_request


class TestPolicy(AuthorizerContract):
    def open(self, folder):
        file = folder / "policy.toml"
        file.write_text('[roles.r]\ngroups = ["web"]\nallow = [{ prefix = "web/", access = "write" }]')
        allowed, denied = ([(user("alice", "web"), Action(Verb.WRITE, PUT, key))] for key in (b"web/k", b"website"))
        refused = [{}, {"file": folder}]
        return PolicyExample(
            trimaran_authorizer(), {"file": file}, allowed, denied, refused, lambda: file.write_text("roles = {}")
        )


class TestLimits(AdmissionContract):
    def open(self, folder):
        options = {"requests_per_second": 1e6, "prefixes": {"a/": {"max_keys": 1000, "max_value_bytes": 1}}}
        return PolicyExample(limits(), options, [put_request(b"a/k", b"1")], [put_request(b"a/k", b"12")], [{}])


class TestSchema(AdmissionContract):
    def open(self, folder):
        options = {"prefixes": {"a/": {"type": "integer"}}}
        return PolicyExample(schema(), options, [put_request(b"a/k", b"1")], [put_request(b"a/k", b"[]")], [{}])


class TestAudit(ObserverContract):
    def open(self, folder):
        return PolicyExample(trimaran_observer(), {"file": folder / "audit.log", "values": True}, refused=[{}])
