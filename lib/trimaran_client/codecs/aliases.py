"""Lets a pydantic model read the keys that it writes.

pydantic writes a field under its serialization alias, and reads it from its validation alias. If they differ, it ignores the
stored value. This module puts such values where the model looks for them, unless that is ambiguous.
Source: pydantic_core.core_schema.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

_Schema: TypeAlias = Mapping[str, Any]
_Path: TypeAlias = list[Any]

_OBJECTS: Final = ("model-fields", "dataclass-args", "typed-dict")
#: The keys under which a schema wraps another one for the same JSON value.
_WRAPPED: Final = ("schema", "json_schema", "lax_schema")


class _Field(NamedTuple):
    written: str
    read: list[_Path]
    schema: _Schema


class Aliases:
    def __init__(self, core_schema: _Schema) -> None:
        self._schema = dict(core_schema)  # builds the schema if that was deferred
        nodes = list(_nodes(self._schema, {}))
        self._definitions = {node["ref"]: node for node, _ in nodes if "ref" in node}
        self._differ = any(
            [field.written] not in field.read
            for node, config in nodes
            if node["type"] in _OBJECTS
            for field in _fields(node, config)
        )

    def readable(self, data: bytes) -> bytes:
        if not self._differ:
            return data
        try:
            stored = json.loads(data)
        except (ValueError, RecursionError):
            return data  # pydantic raises its own error for it
        converted = self._convert(stored, self._schema, {})
        return data if converted == stored else json.dumps(converted).encode()

    def _convert(self, value: Any, schema: _Schema, config: _Schema) -> Any:
        if not isinstance(value, dict | list):
            return value
        choices = list(self._choices(schema, config))
        if len(choices) > 1:
            choices = [choice for choice in choices if self._may_have_written(value, *choice)]
        results = [self._convert_as(value, *choice) for choice in choices]
        return results[0] if results and all(result == results[0] for result in results[1:]) else value

    def _choices(self, schema: _Schema, config: _Schema) -> Iterator[tuple[_Schema, _Schema]]:
        """The schemas behind references, wrappers and unions, each with the configuration of its model."""
        config = schema.get("config", config)
        if schema["type"] == "definition-ref":
            inner = [self._definitions[schema["schema_ref"]]]
        elif schema["type"] == "tagged-union":
            inner = list(schema["choices"].values())
        elif schema["type"] == "union":
            inner = [choice[0] if isinstance(choice, tuple) else choice for choice in schema["choices"]]
        else:
            inner = [schema[key] for key in _WRAPPED if key in schema]
        if not inner:
            yield schema, config
        for each in inner:
            yield from self._choices(each, config)

    def _may_have_written(self, value: Any, schema: _Schema, config: _Schema) -> bool:
        if isinstance(value, list):
            return "items_schema" in schema
        if schema["type"] not in _OBJECTS:
            return "values_schema" in schema
        fields = {field.written: field.schema for field in _fields(schema, config)}
        return all(key in fields and self._allows(item, fields[key]) for key, item in value.items())

    def _allows(self, value: Any, schema: _Schema) -> bool:
        """False for the tag of another member of a union."""
        return any(each["type"] != "literal" or value in each["expected"] for each, _ in self._choices(schema, {}))

    def _convert_as(self, value: Any, schema: _Schema, config: _Schema) -> Any:
        if isinstance(value, dict) and schema["type"] in _OBJECTS:
            return self._convert_object(value, schema, config)
        if isinstance(value, dict) and "values_schema" in schema:
            return {key: self._convert(item, schema["values_schema"], config) for key, item in value.items()}
        if isinstance(value, list) and (items := schema.get("items_schema")):
            items = items if isinstance(items, list) else [items]  # a tuple has a schema for each position
            return [self._convert(item, items[min(at, len(items) - 1)], config) for at, item in enumerate(value)]
        return value

    def _convert_object(self, value: dict[str, Any], schema: _Schema, config: _Schema) -> dict[str, Any]:
        fields, result = _fields(schema, config), dict(value)
        read = {path[0] for field in fields for path in field.read}
        extra = schema.get("extra_behavior") or config.get("extra_fields_behavior")
        for field in fields:
            if field.written not in value:
                continue
            item = self._convert(value[field.written], field.schema, config)
            if [field.written] in field.read:
                result[field.written] = item
            elif field.written not in read and not any(path[0] in value for path in field.read):
                if extra in ("allow", "forbid"):  # otherwise the key stays, for validators that look for it
                    result.pop(field.written, None)
                result = _placed(result, field.read[0], item)
        return result


def _nodes(node: Any, config: _Schema) -> Iterator[tuple[_Schema, _Schema]]:
    """Every schema within `node`, with the configuration of its model."""
    if isinstance(node, dict) and isinstance(node.get("type"), str):
        config = node.get("config", config)
        yield node, config
        node = [child for key, child in node.items() if key not in ("default", "metadata")]
    if isinstance(node, dict | list | tuple):
        for child in node.values() if isinstance(node, dict) else node:
            yield from _nodes(child, config)


def _fields(schema: _Schema, config: _Schema) -> list[_Field]:
    fields = schema["fields"]
    named = fields if isinstance(fields, dict) else {field["name"]: field for field in fields}
    return [
        _Field(field.get("serialization_alias", name), _paths(name, field, config), field["schema"])
        for name, field in named.items()
    ]


def _paths(name: str, field: _Schema, config: _Schema) -> list[_Path]:
    """Where pydantic looks for a field. An alias is a key, a path, or a list of paths."""
    alias = field.get("validation_alias")
    if alias is None or config.get("validate_by_alias") is False:
        return [[name]]
    paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
    return [*paths, [name]] if config.get("validate_by_name") or config.get("populate_by_name") else paths


def _placed(within: Any, path: _Path, item: Any) -> Any:
    """A copy of `within` that has `item` at `path`."""
    if not path:
        return item
    step, *rest = path
    if isinstance(step, str):
        known = within if isinstance(within, dict) else {}
        return known | {step: _placed(known.get(step), rest, item)}
    items = list(within) if isinstance(within, list) else []
    items += [None] * (step + 1 - len(items) if step >= 0 else -step)
    items[step] = _placed(items[step], rest, item)
    return items
