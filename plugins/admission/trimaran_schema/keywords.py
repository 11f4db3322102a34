"""Finds the parts of a valid JSON Schema that validators ignore. Pure.

Source: the vocabularies of drafts 4, 6, 7, 2019-09 and 2020-12. Each says that an unknown keyword is not an error.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


#: Keywords whose value is a schema or a list of schemas, and those whose value maps names to schemas.
_WITH_SCHEMAS: Final = _words(
    "additionalItems additionalProperties allOf anyOf contains contentSchema else if items not oneOf prefixItems "
    "propertyNames then unevaluatedItems unevaluatedProperties"
)
_WITH_NAMED_SCHEMAS: Final = _words("$defs definitions dependencies dependentSchemas patternProperties properties")
_ASSERTIONS: Final = _words(
    "$dynamicRef $recursiveRef $ref const contentEncoding contentMediaType dependentRequired enum exclusiveMaximum "
    "exclusiveMinimum format maxContains maximum maxItems maxLength maxProperties minContains minimum minItems "
    "minLength minProperties multipleOf pattern required type uniqueItems"
)
#: Keywords that reject no value by themselves.
_INERT: Final = _words(
    "$anchor $comment $defs $dynamicAnchor $id $recursiveAnchor $schema $vocabulary default definitions deprecated "
    "description examples id readOnly title writeOnly"
)
KEYWORDS: Final = _WITH_SCHEMAS | _WITH_NAMED_SCHEMAS | _ASSERTIONS | _INERT
#: If one of these is misspelled, the schema accepts values that its author meant to reject.
_RESTRICTING: Final = KEYWORDS - _INERT - _words("contentEncoding contentMediaType contentSchema")
_BY_LETTERS: Final = {keyword.lower().removeprefix("$"): keyword for keyword in sorted(KEYWORDS)}
#: Ordinary words, such as "note", are close to keywords that are shorter than this.
_NEAR_LETTERS_MIN: Final = 4
_LENGTH_DIFFERENCE_MAX: Final = 2


def misspellings(schema: Any) -> Iterator[str]:
    """Describe the near misses of keywords that restrict values. Each is worded to follow "the schema"."""
    for place, keyword in _unknown_keywords(schema, ""):
        if (meant := _meant(keyword)) in _RESTRICTING:
            yield f'{_unknown(place, keyword)}: write "{meant}", or "x-{keyword}" if it is an annotation'


def _meant(keyword: str) -> str | None:
    letters = re.sub(r"[\W_]", "", keyword.lower())
    for known, meant in _BY_LETTERS.items():
        if sorted(known) == sorted(letters):  # in a short word, swapped letters are too large a part to be near
            return meant
    candidates = [known for known in _BY_LETTERS if len(known) >= _NEAR_LETTERS_MIN]
    # A typo barely changes a word's length: "constraints" does not mean "contains".
    candidates = [known for known in candidates if abs(len(known) - len(letters)) <= _LENGTH_DIFFERENCE_MAX]
    close = difflib.get_close_matches(letters, candidates, n=1, cutoff=0.82)
    return _BY_LETTERS[close[0]] if close else None


def _unknown(place: str, keyword: str) -> str:
    return f'has the unknown keyword "{keyword}"{f" at {place}" if place else ""}'


def warnings(schema: Any) -> Iterator[str]:
    """Each is worded to follow "the schema"."""
    if isinstance(schema, Mapping) and schema and not (KEYWORDS - _INERT).intersection(schema):
        yield 'accepts any JSON value, because it has no keyword such as "type" or "properties"'
        return
    for place, keyword in _unknown_keywords(schema, ""):
        yield f"{_unknown(place, keyword)}, which is ignored{hint(keyword)}"


def hint(keyword: str) -> str:
    """The end of a message about an unknown keyword; empty if no keyword is similar."""
    close = difflib.get_close_matches(keyword, sorted(KEYWORDS), n=1, cutoff=0.75)
    return f': did you mean "{close[0]}"?' if close else ""


def _unknown_keywords(schema: Any, place: str) -> Iterator[tuple[str, str]]:
    if isinstance(schema, list):
        for number, each in enumerate(schema):
            yield from _unknown_keywords(each, f"{place}/{number}")
    elif isinstance(schema, Mapping):
        for keyword, value in schema.items():
            if keyword in _WITH_SCHEMAS:
                yield from _unknown_keywords(value, f"{place}/{keyword}")
            elif keyword in _WITH_NAMED_SCHEMAS and isinstance(value, Mapping):
                for name, each in value.items():
                    yield from _unknown_keywords(each, f"{place}/{keyword}/{name}")
            elif keyword not in KEYWORDS and not keyword.startswith("x-"):
                yield place, keyword
