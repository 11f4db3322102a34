"""The blocking API is complete: what the client awaits, enters or iterates has a blocking counterpart."""

from __future__ import annotations

import inspect
import pkgutil
import re
import sys
from collections.abc import Iterator
from importlib import import_module
from types import ModuleType
from typing import Any

import pytest

import trimaran.recipes
import trimaran_client
import trimaran_client.blocking
from trimaran_client.blocking.adapters import IteratorAdapter
from trimaran_client.client import Client
from trimaran_client.remote.connecting import RemoteClient, connect
from trimaran_host.embedded.aio import open_node_asyncio
from trimaran_host.embedded.trio_node import open_node

#: Async context managers that a blocking method enters itself: users of threads never hold the object.
ENTERED_IN_PLACE = {
    "Campaign": ("BlockingElection", "campaign"),
    "Hold": ("BlockingRWMutex", "read"),
    "Delivery": ("BlockingWorkQueue", "take"),
    "connect": ("connect_blocking", ""),
}
BASES = {"BaseClient", "SessionClient", "BaseSession", "Holder", "Handle"}
#: Members without a blocking counterpart.
ONLY_ASYNC = {
    "Client": {"aclose"},  # closes a client that was opened without a block
    "RemoteClient": {"aclose"},
    "Session": {"client", "orphaned"},
}


def modules(package: ModuleType) -> Iterator[ModuleType]:
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        yield import_module(found.name)


def own(module: ModuleType) -> Iterator[tuple[str, Any]]:
    for name, value in vars(module).items():
        if not name.startswith("_") and getattr(value, "__module__", "") == module.__name__:
            yield name, value


BLOCKING: dict[str, Any] = {name: value for module in modules(trimaran_client.blocking) for name, value in own(module)}


#: Classes by name, for names that a module imports only for annotations.
CLASSES: dict[str, type] = {
    name: value for module in modules(trimaran_client) for name, value in own(module) if inspect.isclass(value)
}


def public(name: str, of: type) -> bool:
    return not name.startswith("_") and name not in ONLY_ASYNC.get(of.__name__, ())


def members(of: type) -> dict[str, Any]:
    """Its own, and those of the bases that programs never use alone."""
    return (members(of.__base__) if of.__base__.__name__ in BASES else {}) | dict(vars(of))


def given_by(of: type) -> Iterator[type]:
    """The client's classes that the public methods and attributes of this class return, by their annotations."""
    for name, member in members(of).items():
        function = member.fget if isinstance(member, property) else member
        if inspect.isfunction(function) and (public(name, of) or name in ("__aenter__", "__anext__")):
            for word in re.findall(r"\w+", str(inspect.signature(function).return_annotation)):
                found = vars(sys.modules[function.__module__]).get(word, CLASSES.get(word))
                if inspect.isclass(found) and found.__module__.startswith("trimaran_client."):
                    yield found


def reachable() -> list[type]:
    """All classes that a user can get: those imported by name, and those that their methods return."""
    names = [
        getattr(trimaran.recipes, name) for name in trimaran.recipes.__all__ if not name.lower().startswith("blocking")
    ]
    found: set[type] = set()
    ahead = [Client, RemoteClient, *filter(inspect.isclass, names)]
    while ahead:
        each = ahead.pop()
        if each not in found:
            found.add(each)
            ahead.extend(given_by(each))
    return sorted(found, key=lambda each: each.__name__)


def is_async(of: type) -> bool:
    """Whether the class has a coroutine method, or returns an object that is entered or iterated with `async`."""
    return any(map(inspect.iscoroutinefunction, members(of).values())) or any(
        {"__aenter__", "__anext__"} & set(vars(each)) for each in given_by(of)
    )


def parameters(function: Any) -> list[tuple[str, Any, Any]]:
    return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()][1:]


COUNTERPARTS = [each for each in reachable() if is_async(each) and each.__name__ not in {*ENTERED_IN_PLACE, *BASES}]


def counterpart(of: type) -> Any:
    name = "Blocking" + of.__name__
    assert name in BLOCKING, f"{of.__module__}.{of.__name__} has no {name}"
    return BLOCKING[name]


@pytest.mark.parametrize("of", COUNTERPARTS, ids=lambda each: each.__name__)
def test_every_public_member_has_a_blocking_counterpart(of: type) -> None:
    blocking = counterpart(of)
    for name, member in members(of).items():
        if not public(name, of):
            continue
        assert hasattr(blocking, name), f"{blocking.__name__} has no {name}"
        there = inspect.getattr_static(blocking, name)
        if inspect.isfunction(member):
            assert inspect.isfunction(there), f"{blocking.__name__}.{name} is not a method"
            assert not inspect.iscoroutinefunction(there), f"{blocking.__name__}.{name} has to be awaited"
            expected = parameters(member)
            given = [each for each in parameters(there) if each[0] != "timeout_s" or each in expected]
            assert given == expected, f"{blocking.__name__}.{name} takes other arguments"
        else:
            assert isinstance(member, property), f"{of.__name__}.{name} is of a kind this test does not know"
            assert isinstance(there, property), f"{blocking.__name__}.{name} is not an attribute"


@pytest.mark.parametrize(
    "of", [each for each in COUNTERPARTS if "__anext__" in vars(each)], ids=lambda each: each.__name__
)
def test_every_async_iterator_has_a_blocking_iterator(of: type) -> None:
    assert issubclass(counterpart(of), IteratorAdapter)


def entered_by() -> set[str]:
    """Names of the classes that the blocking API's functions and methods enter, read from the return annotations."""
    found = set()
    for each in BLOCKING.values():
        for member in filter(inspect.isfunction, vars(each).values() if inspect.isclass(each) else [each]):
            returned = str(inspect.signature(member).return_annotation)
            if member.__code__.co_qualname == "entering.<locals>.call":
                found.add(returned)
            found.update(re.findall(r"^Entering\[Blocking(\w+)", returned))
    return found


@pytest.mark.parametrize(
    "of", [each for each in COUNTERPARTS if "__aenter__" in vars(each)], ids=lambda each: each.__name__
)
def test_every_async_context_manager_has_a_blocking_context_manager(of: type) -> None:
    """The class itself is a context manager, or a method that returns it is one."""
    is_block = hasattr(counterpart(of), "__enter__")
    assert is_block or of.__name__ in entered_by()


@pytest.mark.parametrize("name", ENTERED_IN_PLACE)
def test_every_context_manager_without_an_adapter_has_a_method_that_enters_it(name: str) -> None:
    holder, method = ENTERED_IN_PLACE[name]
    assert hasattr(BLOCKING[holder], method) if method else callable(BLOCKING[holder])


@pytest.mark.parametrize(
    "of",
    [each for each in COUNTERPARTS if "Blocking" + each.__name__ in BLOCKING and not issubclass(each, Client)],
    ids=lambda each: each.__name__,
)
def test_public_constructors_take_the_same_arguments(of: type) -> None:
    given = parameters(counterpart(of).__init__)
    if [name for name, *_ in given[:2]] != [
        "portal",
        "inner",
    ]:  # these are made by other blocking classes, not by users
        assert given == parameters(members(of)["__init__"])


def functions() -> list[Any]:
    """The recipes that take a client."""
    return [
        function
        for function in [getattr(trimaran.recipes, name) for name in trimaran.recipes.__all__]
        if inspect.isroutine(function)
        and not function.__name__.endswith("_blocking")
        and {"client", "source"} & set(list(inspect.signature(function).parameters)[:1])
    ]


def test_parity_check_finds_classes_to_compare() -> None:
    """The tests here loop over a list, and would pass if the list were empty."""
    names = {each.__name__ for each in COUNTERPARTS}
    assert names >= {
        "Client",
        "RemoteClient",
        "Cluster",
        "Watch",
        "Scan",
        "Session",
        "Mutex",
        "Leaders",
        "Cache",
        "RWMutex",
    }
    assert {each.__name__ for each in functions()} >= {"copy", "leasing", "ordered", "save_snapshot", "stm"}


@pytest.mark.parametrize("function", functions(), ids=lambda each: each.__name__)
def test_every_recipe_function_has_a_blocking_counterpart(function: Any) -> None:
    blocking = BLOCKING[function.__name__ + "_blocking"]
    assert [name for name, *_ in parameters(blocking)] == [name for name, *_ in parameters(function)]


def test_blocking_client_takes_the_same_options() -> None:
    given = inspect.signature(trimaran_client.connect_blocking).parameters
    assert list(given) == list(inspect.signature(connect).parameters)
    blocking = list(inspect.signature(trimaran.client.open_node_blocking).parameters)
    assert blocking == list(inspect.signature(open_node_asyncio).parameters)
    blocking.remove("open_timeout_s")  # trio has cancel scopes for that
    assert blocking == list(inspect.signature(open_node).parameters)
