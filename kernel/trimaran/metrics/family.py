"""A family: metrics with one name and different labels, as read at one moment.

Pure. The exposition (trimaran_etcd's /metrics) knows the output format; the code that creates families knows their
meaning.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple, cast

from trimaran.metrics.histogram import Histogram


class FamilyKind(StrEnum):
    """Prometheus's metric types. A counter never decreases while its process runs."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class Sample(NamedTuple):
    """One value of a family. `labels` are the values of the family's labels, in order."""

    labels: tuple[str, ...]
    value: float | Histogram


class Family(NamedTuple):
    """A metric with all its samples. `name` is complete: a counter's includes its `_total`, if it has one."""

    name: str
    kind: FamilyKind
    help: str
    labels: tuple[str, ...]
    samples: Sequence[Sample]


def counter(name: str, help: str, value: float) -> Family:
    return Family(name, FamilyKind.COUNTER, help, (), (Sample((), value),))


def gauge(name: str, help: str, value: float) -> Family:
    return Family(name, FamilyKind.GAUGE, help, (), (Sample((), value),))


def histogram(name: str, help: str, value: Histogram) -> Family:
    return Family(name, FamilyKind.HISTOGRAM, help, (), (Sample((), value),))


def labelled(kind: FamilyKind, name: str, help: str, label: str, values: Mapping[str, float | Histogram]) -> Family:
    """A family with one label: {label value: metric}."""
    return Family(name, kind, help, (label,), [Sample((key,), value) for key, value in values.items()])


def named(name: str, help: str, label: str, value: str) -> Family:
    """A family for a value that is text: the metric is 1, and the text is a label."""
    return Family(name, FamilyKind.GAUGE, help, (label,), (Sample((value,), 1),))


#: A plugin's function that returns its current metrics.
Collect = Callable[[], Iterable[Family]]


def merged(families: Iterable[Family]) -> Iterable[Family]:
    """One family for each name, and one sample for each set of labels: Prometheus rejects duplicates. The first wins."""
    found: dict[str, Family] = {}
    for family in families:
        first = found.setdefault(family.name, family)
        if first is not family and first.labels == family.labels:
            known = {labels for labels, _ in first.samples}
            more = [each for each in family.samples if each[0] not in known]
            found[family.name] = first._replace(samples=[*first.samples, *more])
    return found.values()


def checked_family(family: Family) -> Family:
    """Validate a family. Raises for a counter or gauge that would break all of /metrics."""
    if not all(re.fullmatch("[a-zA-Z_][a-zA-Z0-9_]*", name) for name in (family.name, *family.labels)):
        raise ValueError(f"{family.name!r} or one of its labels is not a valid metric name")
    samples = [Sample(tuple(map(str, labels)), float(cast(float, value))) for labels, value in family.samples]
    if any(len(labels) != len(family.labels) for labels, _ in samples):
        raise ValueError(f"a sample of {family.name} does not have one value for each label")
    return Family(family.name, FamilyKind(family.kind), str(family.help), family.labels, samples)
