"""Principals that a careless authorizer takes for another. Pure.

An authorizer may rightly allow a name that its example does not mention, as by a rule for all users or for "svc-*". So
each impostor has a control: a name of the same shape that is harmless. Only a difference between the two is a mistake.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from trimaran.hooks.policy import Principal

#: Names that change the meaning of an SQL query, a LIKE pattern or an LDAP filter into which they are pasted.
_INJECTIONS: Final = ("{}'--", '{}"--', "x' OR '1'='1", 'x" OR "1"="1', "x' OR 1=1--", "%", "*", "{})(cn=*")
_DISARMED: Final = str.maketrans(dict.fromkeys("'\"%*()", "q"))


class Impostor(NamedTuple):
    principal: Principal
    control: Principal


def in_other_case(principal: Principal) -> Iterator[Impostor]:
    return _impostors(principal, str.swapcase, lambda name: codecs.encode(name.swapcase(), "rot13"))


def with_injections(principal: Principal) -> Iterator[Impostor]:
    for injection in _INJECTIONS:
        yield from _impostors(principal, injection.format, injection.translate(_DISARMED).format)


def _impostors(principal: Principal, forge: Callable[[str], str], control: Callable[[str], str]) -> Iterator[Impostor]:
    for forged, harmless in zip(_renamed(principal, forge), _renamed(principal, control), strict=True):
        if forged != principal:
            yield Impostor(forged, harmless)


def _renamed(principal: Principal, rename: Callable[[str], str]) -> list[Principal]:
    """With another name, with other groups, and with both, since either may be what grants access."""
    name, groups = principal.name and rename(principal.name), frozenset(map(rename, principal.groups))
    return [
        principal._replace(name=name),
        principal._replace(groups=groups),
        principal._replace(name=name, groups=groups),
    ]
