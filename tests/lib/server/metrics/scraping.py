"""Parses a /metrics page: families with type, help and samples. The library's own parser would hide errors."""

from __future__ import annotations

import re
import ssl
import urllib.request
from dataclasses import dataclass, field

_HEAD = re.compile(r"# (HELP|TYPE) (\S+) (.*)")
_SAMPLE = re.compile(r"([a-zA-Z_:][a-zA-Z0-9_:]*)(?:\{(.*)\})? (\S+)$")
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
_PARTS = ("_bucket", "_count", "_sum")
DEADLINE_S = 60


@dataclass
class Scraped:
    """`samples` has the key (name, labels sorted by name)."""

    kind: str = ""
    help: str = ""
    samples: dict[tuple[str, tuple[tuple[str, str], ...]], float] = field(default_factory=dict)

    @property
    def labels(self) -> set[frozenset[str]]:
        """All sets of label names in the samples, without the label for a histogram's bounds."""
        return {frozenset(name for name, _ in labels) - {"le"} for _, labels in self.samples}

    @property
    def bounds(self) -> list[str]:
        return list(dict.fromkeys(dict(labels)["le"] for name, labels in self.samples if name.endswith("_bucket")))

    def value(self, **labels: str) -> float:
        """The sum of all samples with these labels; for a histogram, its count."""
        found = [
            value
            for (name, has), value in self.samples.items()
            if labels.items() <= dict(has).items() and (self.kind != "histogram" or name.endswith("_count"))
        ]
        return sum(found)


def read(text: str) -> dict[str, Scraped]:
    families: dict[str, Scraped] = {}
    for line in text.splitlines():
        if line.startswith("#"):
            head = _HEAD.fullmatch(line)
            assert head is not None, line
            family = families.setdefault(head[2], Scraped())
            if head[1] == "TYPE":
                assert not family.kind, f"{head[2]} is there twice"
                family.kind = head[3]
            else:
                family.help = head[3]
        else:
            sample = _SAMPLE.fullmatch(line)
            assert sample is not None, line
            labels = tuple(sorted((name, value) for name, value in _LABEL.findall(sample[2] or "")))
            samples = families[_family_of(sample[1], families)].samples
            assert (sample[1], labels) not in samples, f"{line} is there twice"
            samples[sample[1], labels] = float(sample[3])
    return families


def _family_of(name: str, families: dict[str, Scraped]) -> str:
    if name in families:
        return name
    part = next(part for part in _PARTS if name.endswith(part))
    return name.removesuffix(part)


def scrape(url: str, tls: ssl.SSLContext | None = None) -> dict[str, Scraped]:
    with urllib.request.urlopen(f"{url}/metrics", timeout=DEADLINE_S, context=tls) as response:
        assert response.headers["content-type"].startswith("text/plain; version=0.0.4"), response.headers
        return read(response.read().decode())
