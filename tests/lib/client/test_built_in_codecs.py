"""`typed` takes built-in types."""

import math
from dataclasses import dataclass
from typing import TypedDict

import pytest

import trimaran
from trimaran_client.codecs.codec import codec_of


@dataclass
class Point:
    x: int


class Size(TypedDict):
    width: int


@pytest.mark.parametrize(
    ("kind", "value", "data"),
    [
        (int, -(10**30), b"-1" + b"0" * 30),
        (float, 0.1, b"0.1"),
        (float, 2, b"2"),
        (bool, False, b"false"),
        (bytes, b"\xff", b"\xff"),
        (list, [1, "a"], b'[1,"a"]'),
        (dict, {"a": None}, b'{"a":null}'),
        (list[int], [1], b"[1]"),
        (dict[str, Point], {"a": Point(1)}, b'{"a":{"x":1}}'),
        (Size, {"width": 1}, b'{"width":1}'),
    ],
)
def test_built_in_type_is_read_back(kind, value, data):
    assert codec_of(kind).encode(value) == data
    assert codec_of(kind).decode(data) == value


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (int, 1.5),
        (int, True),
        (float, math.inf),
        (float, 2**53 + 1),
        (bool, 1),
        (bytes, "a"),
        (list, [b"a"]),
        (dict, {1: 2}),
        (list[int], ["1"]),
        (Size, {"width": 1, "height": 2}),
    ],
)
def test_value_that_would_change_is_refused(kind, value):
    codec = codec_of(kind)
    with pytest.raises((TypeError, ValueError)):
        codec.encode(value)


@pytest.mark.parametrize("kind", [int, float, bool, list, dict, Size])
def test_stored_value_of_another_type_is_refused_without_being_shown(kind):
    with pytest.raises(ValueError, match=r"^(?!.*secret)"):
        codec_of(kind).decode(b'"secret"')


def test_containers_hold_pydantic_models():
    model = pytest.importorskip("pydantic").create_model("Pool", size=(int, ...))
    codec, value = codec_of(dict[str, list[model]]), {"a": [model(size=1)]}
    assert codec.decode(codec.encode(value)) == value


def test_typed_int_agrees_with_increment(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path, storage="memory") as node:
        numbers = node.typed(int)
        numbers.put("n", 2**64)
        assert numbers.increment("n") == numbers.get("n") == 2**64 + 1
        node.put("n", b"007")
        assert (numbers.get("n"), numbers.increment("n")) == (7, 8)
