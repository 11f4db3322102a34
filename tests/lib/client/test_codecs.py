"""A codec reads back what it wrote, or refuses the write."""

import dataclasses
import math
import threading
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from random import Random
from typing import Annotated, Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

pytest.importorskip("pydantic")

import pydantic
from pydantic import AfterValidator, AliasChoices, AliasPath, BaseModel, Field, RootModel, SecretStr, TypeAdapter

from trimaran_client.codecs.codec import JSON, TEXT, codec_of

Colour = Enum("Colour", ["RED", "GREEN"])


@dataclasses.dataclass
class Point:
    x: int


@dataclasses.dataclass
class Point2(Point):
    y: int


FAITHFUL = [
    *[(int, -7), (float, 0.1), (str, 'é"\0'), (bool, True), (bytes, b"abc"), (set[int], {1, 2}), (Point, Point(1))],
    *[(date, date(2027, 1, 1)), (Decimal, Decimal("1.10")), (UUID, UUID(int=5)), (Colour, Colour.GREEN)],
]
LOSSY = [
    (Any, (1, 2)),
    (Any, {1: 2}),
    (Any, date(2027, 1, 1)),
    (float, math.inf),
    (Point, Point2(1, 2)),
    (bytes, b"\xff"),
]
LOSSY_IN_PYDANTIC = [
    (SecretStr, SecretStr("hidden")),
    (str | bytes, b"text"),
    (Annotated[int, AfterValidator(lambda n: n + 1)], 1),
]


def some_field(chance, name, lossy):
    choices = [
        {},
        {"alias": name + "A"},
        {"serialization_alias": name + "S"},
        {"validation_alias": name + "V"},
        {"serialization_alias": name + "S", "validation_alias": AliasChoices(name + "V", name + "W")},
        {"validation_alias": AliasPath("nested", name, chance.choice([-1, 0, 2]))},
        *([{"exclude": True}, {"serialization_alias": "f0"}] if lossy else []),
    ]
    return Field(None, **chance.choice(choices))


def some_value(chance, kind, lossy, depth):
    """A type and a value of it."""
    if depth and chance.random() < 0.5:
        hint, value = some_model(chance, kind, lossy, depth - 1)
    else:
        risky = LOSSY + ([] if kind == "dataclass" else LOSSY_IN_PYDANTIC)
        hint, value = chance.choice(FAITHFUL + (risky if lossy else []))
    shapes = [(hint, value), (hint | None, value), (list[hint], [value]), (dict[int, hint], {1: value})]
    return chance.choice([*shapes, (tuple[int, hint], (1, value)), (tuple[hint, ...], (value, value))])


def some_model(chance, kind, lossy, depth=2):
    if kind == "root":
        hint, value = some_value(chance, "model", lossy, depth)
        return RootModel[hint], RootModel[hint].model_construct(value)
    drawn = {f"f{n}": some_value(chance, kind, lossy, depth) for n in range(chance.randint(1, 3))}
    body = {name: None if kind == "dataclass" else some_field(chance, name, lossy) for name in drawn}
    body |= {"__annotations__": {name: hint for name, (hint, _) in drawn.items()}, "__module__": __name__}
    config = {"extra": chance.choice(["ignore", "forbid", "allow"]), "populate_by_name": chance.random() < 0.3}
    if kind == "model":
        model = type("Drawn", (BaseModel,), body | {"model_config": config})
    elif kind == "dataclass":
        model = dataclasses.dataclass(type("Drawn", (), body))
    else:
        model = pydantic.dataclasses.dataclass(type("Drawn", (), body), config=config)
    instance = model()
    for name, (_, value) in drawn.items():
        setattr(instance, name, value)
    return model, instance


KINDS = pytest.mark.parametrize("kind", ["dataclass", "model", "pydantic dataclass", "root"])


@KINDS
def test_models_that_json_can_hold_are_read_back(kind):
    for seed in range(60):
        model, value = some_model(Random(seed), kind, lossy=False)
        data = codec_of(model).encode(value)
        assert codec_of(model).decode(data) == value, seed
        if kind != "dataclass":  # as release 0.3.0 stored it
            assert data == TypeAdapter(model).dump_json(value, by_alias=True, round_trip=True), seed


@KINDS
def test_any_model_is_read_back_or_refused(kind):
    refused = 0
    for seed in range(60):
        model, value = some_model(Random(seed), kind, lossy=True)
        try:
            data = codec_of(model).encode(value)
        except ValueError:
            refused += 1
        else:
            assert codec_of(model).decode(data) == value, seed
    assert 0 < refused < 60


def again(value):
    codec = codec_of(type(value))
    return codec.decode(codec.encode(value))


def test_json_and_text_refuse_what_they_cannot_hold():
    with pytest.raises(ValueError, match=r"at \$\['ports'\]\[0\]"):
        JSON.encode({"ports": [{80: "http"}]})
    with pytest.raises(UnicodeEncodeError):
        TEXT.encode("\ud800")
    assert JSON.encode({"a": (1, math.nan)}) == b'{"a":[1,NaN]}'


def test_refusal_names_the_field_but_not_its_value():
    class Login(BaseModel):
        token: str = Field("", exclude=True)

    with pytest.raises(ValueError, match=r"at \$\.token") as refusal:
        again(Login(token="hunter2"))
    assert "hunter2" not in str(refusal.value)


def test_faithful_values_that_are_not_equal_are_written():
    @dataclasses.dataclass(eq=False)
    class Event:
        at: datetime

    class Guarded(BaseModel):
        n: int
        _lock = pydantic.PrivateAttr(default_factory=threading.Lock)

    repeated = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert again(Event(repeated)).at.timestamp() == repeated.timestamp()
    assert again(Guarded(n=1)).n == 1


def test_validation_alias_wins_and_invalid_json_raises_pydantics_error():
    class Pool(BaseModel, defer_build=True):
        size: int = Field(4, validation_alias="poolSize")

    assert codec_of(Pool).decode(b'{"size": 1}').size == 1
    assert codec_of(Pool).decode(b'{"size": 1, "poolSize": 2}').size == 2
    with pytest.raises(pydantic.ValidationError):
        codec_of(Pool).decode(b"{")


def test_aliases_are_read_in_unions_and_recursive_models():
    class Cat(BaseModel):
        type: Literal["cat"] = "cat"
        lives: int = Field(9, serialization_alias="n")

    class Dog(BaseModel):
        type: Literal["dog"] = "dog"
        tricks: int = Field(0, serialization_alias="n")

    class Home(BaseModel):
        tagged: Cat | Dog = Field(discriminator="type")
        next: "Home | Cat | int" = 0

    home = Home(tagged=Dog(tricks=2), next=Home(tagged=Cat(lives=3), next=Cat(lives=1)))
    assert again(home) == home
