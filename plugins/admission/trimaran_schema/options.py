"""The options of the `schema` admission check."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

from trimaran_schema.keywords import KEYWORDS, hint
from trimaran_support.literals import require_literal
from trimaran_support.tables import table

#: An idle validator process has 8 MiB of data.
_MEMORY_LIMIT_BYTES_MIN: Final = 32 << 20


@dataclass(frozen=True, slots=True)
class SchemaOptions:
    """JSON Schema validation of values.

    Attributes:
        prefixes: for each key prefix, a schema file, an inline schema, or `true` to accept any value. The longest
            matching prefix applies.
        cpu_limit_s: a request is rejected if validating its values takes more CPU time than this.
        memory_limit_bytes: on Linux, a request is rejected if its validator process needs more memory than this.
            Defaults to 128 MiB, or 200 times the size of the value if that is more.
        literal: the prefixes that look like patterns, but are meant as written.
    """

    prefixes: Mapping[str, Path | Literal["true"] | Any] = field(default_factory=dict)
    cpu_limit_s: float = 1.0
    memory_limit_bytes: int | None = None
    literal: Sequence[str] = ()

    def __post_init__(self) -> None:
        table(self.prefixes, "prefixes")
        require_literal("prefix", self.prefixes, self.literal)
        if not self.schemas():
            raise ValueError('no schema is set: write prefixes = { "app/" = "app.schema.json" }')
        for prefix, schema in self.schemas().items():
            if isinstance(schema, Mapping):
                _check_inline(prefix, table(schema, f'the schema of prefix "{prefix}"'))
            elif not isinstance(schema, str | Path):
                raise ValueError(f'the schema of prefix "{prefix}" must be a file name, a table, or true')  # noqa: TRY004 - invalid input
        if not 0 < self.cpu_limit_s <= 60:
            raise ValueError(f"cpu_limit_s is {self.cpu_limit_s}; expected more than 0 and at most 60 seconds")
        if self.memory_limit_bytes is not None and self.memory_limit_bytes < _MEMORY_LIMIT_BYTES_MIN:
            raise ValueError(
                f"memory_limit_bytes is {self.memory_limit_bytes}; expected at least {_MEMORY_LIMIT_BYTES_MIN}"
            )

    def schemas(self) -> dict[str, Any]:
        """The prefixes that are not exempt, and their schemas. A flag gives `true` as a string."""
        return {prefix: each for prefix, each in self.prefixes.items() if each is not True and each != "true"}


def _check_inline(prefix: str, schema: Mapping[str, Any]) -> None:
    """A prefix with a dot and no quotes becomes a shorter prefix, with a table that would accept any value."""
    unknown = [name for name in schema if name not in KEYWORDS]
    suspects = unknown if len(unknown) == len(schema) else [name for name in unknown if "/" in name]
    if suspects:
        name = suspects[0]
        whole = _rejoined(f"{prefix}.{name}", schema[name])
        raise ValueError(
            f'the table of prefix "{prefix}" is not a schema, because "{name}" is not a JSON Schema keyword'
            f'{hint(name) or "."} If the prefix is "{whole}", quote it: write prefixes."{whole}" in a file, '
            f"or --plugin-option 'admission.schema.prefixes={{\"{whole}\" = ...}}'"
        )


def _rejoined(prefix: str, value: object) -> str:
    if isinstance(value, Mapping) and value and KEYWORDS.isdisjoint(value):
        rest = next(iter(value))
        return _rejoined(f"{prefix}.{rest}", value[rest])
    return prefix
