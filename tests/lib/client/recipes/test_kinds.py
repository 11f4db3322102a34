"""A recipe refuses the wrong kind of client when it is called."""

import inspect
import pickle

import pytest

import trimaran
from trimaran import recipes

CLIENTS = {"client", "session", "source", "destination"}


def required(recipe):
    if inspect.isclass(recipe) and issubclass(recipe, BaseException):
        return []
    return [each.name for each in inspect.signature(recipe).parameters.values() if each.default is each.empty]


@pytest.fixture(scope="module")
def node():
    with trimaran.open_node_blocking(storage="memory") as node:
        yield node


#: Programs do not create these.
INTERNAL = {"Claim", "Job", "Transaction"}
NAMES = sorted({name for name in recipes.__all__ if CLIENTS & {*required(getattr(recipes, name))}} - INTERNAL)


@pytest.mark.parametrize("name", NAMES)
def test_wrong_kind_of_client_is_refused(node, name):
    recipe, wrong = getattr(recipes, name), node._inner if "blocking" in name.lower() else node
    with pytest.raises(TypeError, match="use the recipe's"):
        recipe(**{each: wrong if each in CLIENTS else "name" for each in required(recipe)})


def test_blocking_client_returns_blocking_queues(node):
    node.queue("plain").enqueue(b"1")
    node.priority_queue("ranked").enqueue(b"2", 1)
    node.work_queue("work").enqueue(b"3")
    with node.work_queue("work", attempts_max=1).take() as job:
        job.release()
    [letter] = node.work_queue("work").dead_letters()
    assert node.queue("plain").dequeue() + node.priority_queue("ranked").dequeue() + letter.value == b"123"


@pytest.mark.parametrize("function", [recipes.stm, recipes.copy, recipes.save_snapshot])
def test_checked_function_is_still_a_coroutine_function(function):
    assert inspect.iscoroutinefunction(function)
    assert pickle.loads(pickle.dumps(function)) is function
