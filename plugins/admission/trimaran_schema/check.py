"""The options of the `schema` admission check, and the check of a request."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from trimaran.hooks.policy import AdmissionCheck, PolicyContext, Request
from trimaran_schema.workers import Workers
from trimaran_support.prefixes import PrefixTable
from trimaran_support.tables import table
from trimaran_support.text import NotTextError, text_of

_KEY_BYTES_SHOWN: Final = 200


@dataclass(frozen=True, slots=True)
class SchemaOptions:
    """JSON Schema validation of values.

    Attributes:
        prefixes: for each key prefix, a schema file, an inline schema, or `true` to accept any value. The longest
            matching prefix applies.
        cpu_limit_s: a request is rejected if validating its values takes more CPU time than this.
    """

    prefixes: Mapping[str, Any] = field(default_factory=dict)
    cpu_limit_s: float = 1.0

    def __post_init__(self) -> None:
        if not table(self.prefixes, "prefixes"):
            raise ValueError('no schema is set: write prefixes = { "app/" = "app.schema.json" }')
        for prefix, schema in self.prefixes.items():
            if schema is not True and not isinstance(schema, str | Path | Mapping):
                raise ValueError(f'the schema of prefix "{prefix}" must be a file name, a table, or true')
        if not 0 < self.cpu_limit_s <= 60:
            raise ValueError(f"cpu_limit_s is {self.cpu_limit_s}; expected more than 0 and at most 60 seconds")


def open_schema(context: PolicyContext) -> AdmissionCheck:
    options: SchemaOptions = context.options
    if find_spec("jsonschema_rs") is None:
        raise ValueError("the package jsonschema-rs is missing: install the extra schema; see docs/installing.md")
    schemas = {prefix: _schema_text(prefix, each) for prefix, each in options.prefixes.items() if each is not True}
    prefixes = PrefixTable({prefix.encode(): prefix for prefix in options.prefixes})
    workers = Workers(schemas, options.cpu_limit_s)
    context.on_close(workers.close)

    def admit(request: Request) -> str | None:
        keys, values = [], []
        for key, value, _ in request.puts:
            matches = prefixes.matches(key)
            if value is not None and matches and matches[0] in schemas:
                keys.append(key)
                values.append((matches[0], value))
        problem = workers.first_problem(values) if values else None
        return None if problem is None else f"the value of {_shown(keys[problem[0]])} {problem[1]}"

    return AdmissionCheck(admit, timeout_s=workers.timeout_s, prefixes=[each.encode() for each in schemas])


def _schema_text(prefix: str, schema: str | Path | Mapping[str, Any]) -> str:
    where = f'the schema of prefix "{prefix}"'
    if isinstance(schema, Mapping):
        try:
            return json.dumps(dict(schema))
        except TypeError as error:
            raise ValueError(f"{where} is not JSON: {error}") from error
    try:
        return text_of(Path(schema).read_bytes())
    except OSError as error:
        raise ValueError(f"cannot read {schema}, {where}: {error.strerror or error}") from error
    except NotTextError as error:
        raise ValueError(f"{schema}, {where}: line {error.line} {error}") from error


def _shown(key: bytes) -> str:
    return repr(key[:_KEY_BYTES_SHOWN].decode(errors="backslashreplace")) + (
        "..." if len(key) > _KEY_BYTES_SHOWN else ""
    )
