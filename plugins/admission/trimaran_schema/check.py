"""Loads the schemas of the `schema` admission check, and checks the values of a request."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from trimaran.hooks.policy import AdmissionCheck, PolicyContext, Request
from trimaran_schema import keywords
from trimaran_schema.options import SchemaOptions
from trimaran_schema.workers import Workers
from trimaran_support.prefixes import PrefixTable
from trimaran_support.text import NotTextError, text_of

_KEY_BYTES_SHOWN: Final = 200


def open_schema(context: PolicyContext) -> AdmissionCheck:
    options: SchemaOptions = context.options
    if find_spec("jsonschema_rs") is None:
        raise ValueError("the package jsonschema-rs is missing: install the extra schema; see docs/installing.md")
    names, texts = _load(options)
    prefixes = PrefixTable({prefix.encode(): names.get(prefix) for prefix in options.prefixes})
    workers = Workers(texts, options.cpu_limit_s, options.memory_limit_bytes)
    try:
        warnings = [*_review(texts), *workers.warnings]  # only now are the texts known to be JSON
    except ValueError:
        workers.close()
        raise
    context.on_close(workers.close)
    for warning in warnings:
        context.log.warning("schema_suspicious", reason=warning)

    def admit(request: Request) -> str | None:
        keys, values = [], []
        for key, value, _ in request.puts:
            matches = prefixes.matches(key)
            if value is not None and matches and matches[0] is not None:
                keys.append(key)
                values.append((matches[0], value))
        problem = workers.first_problem(values) if values else None
        return None if problem is None else f"the value of {_shown(keys[problem[0]])} {problem[1]}"

    return AdmissionCheck(admit, timeout_s=workers.timeout_s, prefixes=[each.encode() for each in names])


def _load(options: SchemaOptions) -> tuple[dict[str, str], dict[str, str]]:
    """The name of each prefix's schema, and the JSON text of each name. Equal schemas share the name of the first."""
    by_prefix: dict[str, str] = {}
    by_text: dict[str, str] = {}
    for prefix, schema in options.schemas().items():
        file = "" if isinstance(schema, Mapping) else f"{schema}: "
        by_prefix[prefix] = by_text.setdefault(_schema_text(prefix, schema), f'{file}the schema of prefix "{prefix}"')
    return by_prefix, {name: text for text, name in by_text.items()}


def _review(texts: Mapping[str, str]) -> Iterator[str]:
    """Yield the warnings about valid schemas. Raises ValueError for a misspelled keyword."""
    for name, text in texts.items():
        schema = json.loads(text)
        for error in keywords.misspellings(schema):
            raise ValueError(f"{name} {error}")
        yield from (f"{name} {warning}" for warning in keywords.warnings(schema))


def _schema_text(prefix: str, schema: str | Path | Mapping[str, Any]) -> str:
    where = f'the schema of prefix "{prefix}"'
    if isinstance(schema, Mapping):
        try:
            return json.dumps(dict(schema))
        except TypeError as error:
            raise ValueError(f"{where} is not JSON: {error}") from error
    try:
        return text_of(Path(os.path.expanduser(schema)).read_bytes())
    except OSError as error:
        raise ValueError(f"cannot read {schema}, {where}: {error.strerror or error}") from error
    except NotTextError as error:
        raise ValueError(f"{schema}, {where}: line {error.line} {error}") from error


def _shown(key: bytes) -> str:
    return repr(key[:_KEY_BYTES_SHOWN].decode(errors="backslashreplace")) + (
        "..." if len(key) > _KEY_BYTES_SHOWN else ""
    )
