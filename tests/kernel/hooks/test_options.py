"""A plugin's dataclass describes its options."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Container, Mapping, Sequence, Set
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, NewType

import pytest

from trimaran.hooks.loader import PluginError, make_options
from trimaran.hooks.policy import AuthorizerPlugin

if TYPE_CHECKING:
    from collections.abc import Iterable
    from decimal import Decimal

User = NewType("User", str)


@dataclass
class Rule:
    prefix: str


def options(options_type, **values):
    return make_options(AuthorizerPlugin("mine", "", print, options_type), values)


def option(hint, value, **declared):
    return options(make_dataclass("Options", [("value", hint, field(**declared))]), value=value).value


@pytest.mark.parametrize(
    ("hint", "given", "expected"),
    [
        (list[str], "alice, bob", ["alice", "bob"]),
        (list[str], "alice", ["alice"]),
        (list[str], "", []),
        (list[str], ["a,b"], ["a,b"]),
        (list[str], [1000], [1000]),
        (list, "a,b", ["a", "b"]),
        (list[str] | None, "a,b", ["a", "b"]),
        (list[str] | None, None, None),
        (Annotated[list[str], "note"], "a,b", ["a", "b"]),
        (tuple[str, ...], "a,b", ("a", "b")),
        (set[str], "a,b", {"a", "b"}),
        (frozenset[str], ["a", "b"], frozenset("ab")),
        (Set[str], "a,b", frozenset("ab")),
        (Sequence[str], "a,b", ["a", "b"]),
        (Sequence[str], ("a",), ("a",)),
        (Collection[User], "a,b", ["a", "b"]),
        (list[Literal["a", "b"]], "a,b", ["a", "b"]),
        (list[str | Path], "a,b", ["a", "b"]),
        (list[str], "[::1]:80,[::2]:80", ["[::1]:80", "[::2]:80"]),
        (list[str], "[::1]", ["[::1]"]),
        (list[str] | Literal["all"], "all", "all"),
        (list[str] | bool, "off", False),
        (str | list[str], "a,b", "a,b"),
        (list[int], "80, 443", [80, 443]),
        (list[bool], ["yes", False], [True, False]),
        (tuple[str, int], "db,5432", ("db", 5432)),
        (dict[str, int], {"a": "1"}, {"a": 1}),
        (Mapping[int, list[str]], {"1": "a,b"}, {1: ["a", "b"]}),
        (dict[str, bool], {"a": "false"}, {"a": False}),
        (list[dict[str, float]], [{"a": ".5"}], [{"a": 0.5}]),
        (list[Rule], [{"prefix": "a"}], [{"prefix": "a"}]),
        (list[Rule], "a,b", "a,b"),
        (Container[str], "a,b", ["a", "b"]),
        (deque[str], "a,b", deque("ab")),
        (Final[list[str]], "a,b", ["a", "b"]),
        (NewType("Users", list[str]), "a,b", ["a", "b"]),
        (Path, "a,b", "a,b"),
        (Any, "a,b", "a,b"),
    ],
)
def test_value_is_converted_to_its_type(hint, given, expected):
    found = option(hint, given)
    assert (found, type(found)) == (expected, type(expected))


@pytest.mark.parametrize(
    ("hint", "given", "error"),
    [
        (list[int], "80,http", "an item of value is 'http'; it must be a whole number"),
        (dict[str, bool], {"a": "maybe"}, "it must be true or false"),
        (list[str], "[alice,bob]", "without brackets"),
        (list[str], " , ", "at least one item"),
        (tuple[int, int], "1,2,3", "a list of 2 items"),
        (list[str], 5, "it must be a list"),
    ],
)
def test_value_that_does_not_fit_is_refused(hint, given, error):
    with pytest.raises(PluginError, match=error):
        option(hint, given)


@dataclass
class Base:
    price: Decimal
    groups: Iterable[str]


@dataclass
class Derived(Base):
    port: int
    admins: list[User]


def test_unresolved_type_does_not_affect_the_other_fields():
    assert options(Derived, price="1,5", groups="a,b", port="1", admins="c") == Derived("1,5", ["a", "b"], 1, ["c"])


@pytest.mark.parametrize("content", [b"p\xc3\xa4 ss", b"p\xc3\xa4 ss\n", b"\xef\xbb\xbfp\xc3\xa4 ss\r\n"])
def test_secret_comes_from_a_file(content, tmp_path):
    (tmp_path / "secret").write_bytes(content)
    assert option(str, {"from_file": tmp_path / "secret"}) == "p\xe4 ss"


@pytest.mark.parametrize("hint", [bytes, Any, "Decimal"])
def test_reference_is_followed_for_text_and_for_a_declared_secret(hint, monkeypatch):
    monkeypatch.setenv("PIN", "4711")
    assert option(hint, {"from_env": "PIN"}, repr=hint is bytes) == "4711"


def test_secret_from_a_variable_is_converted_but_never_quoted(monkeypatch):
    monkeypatch.setenv("PIN", "4711")
    assert option(int, {"from-env": "PIN"}, repr=False) == 4711
    for given in ({"from_env": "PIN"}, "4711"):
        with pytest.raises(PluginError, match=r"value must be true or false$"):
            option(bool, given, repr=False)


@pytest.mark.parametrize(
    ("reference", "error"),
    [
        ({"from_env": "NOT_SET"}, "the variable NOT_SET is not set"),
        ({"from_file": "missing"}, "the file missing cannot be read"),
        ({"from_file": "empty"}, "the file empty is empty"),
        ({"from_file": "latin"}, "the file latin cannot be read: it is not UTF-8: save the file as UTF-8"),
        ({"from_file": "utf-16"}, "it is not UTF-8"),
        ({"from_file": "utf-16-le"}, "it is not UTF-8"),
        ({"from_file": "/dev/zero"}, "larger than 1 MiB"),
    ],
)
def test_unusable_secret_is_refused(reference, error, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("empty").write_text("\n")
    Path("latin").write_bytes(b"p\xe4ss")
    for encoding in ("utf-16", "utf-16-le"):
        Path(encoding).write_text("pass", encoding)
    with pytest.raises(PluginError, match=error):
        option(str | None, reference)


@pytest.mark.parametrize("hint", [dict[str, str], Any, "Decimal", str | Mapping[str, Any], Rule])
def test_field_that_has_always_accepted_a_table_gets_it_unchanged(hint):
    assert option(hint, {"from_env": "HOME"}) == {"from_env": "HOME"}
