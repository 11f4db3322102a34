"""Users by the common name of their certificate."""

from __future__ import annotations

from typing import Any

import pytest

from tests.plugins.auth.asking import asked
from trimaran.hooks.auth import Caller, Callers, CertificateName
from trimaran.hooks.loader import PluginError, make_options
from trimaran_certificate import trimaran_auth
from trimaran_support.certificate_names import subject_of

PLUGIN = trimaran_auth()


def callers(**options: Any) -> Callers:
    assert PLUGIN.open_callers is not None
    return PLUGIN.open_callers(asked(PLUGIN, **options))


def test_the_common_name_is_the_user() -> None:
    assert callers().identify(Caller("192.0.2.1:1", "alice", {})) == "alice"


def test_a_caller_without_a_certificate_has_no_user() -> None:
    for options in ({}, {"strip_suffix": ".x"}, {"users": {"a": "b"}}):
        assert callers(**options).identify(Caller("alice", "", {"user": "alice"})) is None


def test_a_gateways_certificate_does_not_identify_its_clients() -> None:
    """CVE-2018-16886: requests that a gateway forwards have the gateway's certificate, not the user's."""
    assert callers().identify(Caller("192.0.2.1:1", "gateway", {"grpcgateway-accept": "*/*"})) is None


def test_a_suffix_is_stripped_and_required() -> None:
    known = callers(strip_suffix=".clients.example")
    assert known.identify(Caller("", "alice.clients.example", {})) == "alice"
    assert known.identify(Caller("", "a.b.clients.example", {})) == "a.b"
    assert known.identify(Caller("", "root", {})) is None
    assert known.identify(Caller("", ".clients.example", {})) is None


def test_a_user_table_excludes_unlisted_names() -> None:
    known = callers(users={"Alice Example": "alice"})
    assert known.identify(Caller("", "Alice Example", {})) == "alice"
    assert known.identify(Caller("", "alice", {})) is None


@pytest.mark.parametrize(
    ("options", "groups"),
    [
        ({}, {"example", "staff", "payments"}),
        ({"groups_from": ["OU"], "groups_prefix": "cert:"}, {"cert:payments"}),
        ({"groups_from": []}, set()),
    ],
)
def test_organizations_and_units_are_groups(options, groups) -> None:
    subject = [("organizationName", "example"), ("organizationName", "staff"), ("organizationalUnitName", "payments")]
    caller = Caller("", subject_of({"subject": [subject, [("commonName", "alice"), ("localityName", "x")]]}), {})
    known = callers(**options)
    assert (known.identify(caller), known.groups_of_caller(caller)) == ("alice", groups)
    assert known.groups_of_caller(caller) is known.groups_of_caller(caller)


def test_a_plain_name_and_a_gateways_certificate_have_no_groups() -> None:
    assert callers().groups_of_caller(Caller("", "alice", {})) == set()
    assert callers().groups_of_caller(Caller("", CertificateName("gw", ["ops"]), {"grpcgateway-accept": ""})) == set()


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"users": {"a": "b"}, "strip_suffix": ".x"}, "are mutually exclusive"),
        ({"users": ["a"]}, "must be a table"),
        ({"users": {"a": ""}}, "must be a table"),
        ({"users": {"a": 1}}, "must be a table"),
        ({"groups_from": ["CN"]}, "groups_from is"),
        ({"groups_from": "OU,CN"}, "groups_from is"),
        ({"strip_suffix": 1}, "strip_suffix must be text"),
    ],
)
def test_an_invalid_option_is_reported(options: dict[str, Any], named: str) -> None:
    with pytest.raises(PluginError, match=named):
        make_options(PLUGIN, options)
