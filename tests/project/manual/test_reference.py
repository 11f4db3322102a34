"""docs/reference/ is up to date, and its generator turns docstrings into correct Markdown."""

from __future__ import annotations

import difflib
import re
import sys

import pytest

from tests.build import REPOSITORY
from tests.project.manual.markdown import prose
from tests.project.manual.notes import with_notes
from tests.public import ENTRIES


def test_every_public_module_is_in_the_reference() -> None:
    text = "".join(path.read_text(encoding="utf-8") for path in (REPOSITORY / "docs" / "reference").rglob("*.md"))
    headings = set(re.findall(r"(?m)^#+ `(.*)`$", text))
    assert not {*ENTRIES, "trimaran.disk.fsync", "SocketTransport", "StreamLink"} - headings


@pytest.mark.skipif(sys.platform != "linux", reason="some metrics exist only on Linux")
def test_reference_is_up_to_date() -> None:
    pytest.importorskip("griffe", reason="needs griffe (the dev extra)")
    from tests.project.manual.reference import COMMAND, committed_pages, pages

    generated = pages()
    committed = committed_pages()
    differences = [
        line
        for name in sorted(generated.keys() | committed.keys())
        for line in difflib.unified_diff(
            committed.get(name, "").splitlines(), generated.get(name, "").splitlines(), name, "source", n=0, lineterm=""
        )
    ]
    if differences:
        pytest.fail("\n".join([f"docs/reference/ is stale: run `{COMMAND}`", *differences[:40]]), pytrace=False)


def test_reference_shows_each_class_once_and_no_internals() -> None:
    texts = {path.name: path.read_text() for path in (REPOSITORY / "docs/reference").rglob("*.md")}
    declarations = re.findall(r"(?ms)^class \w+.*?^```\n\n.*?$", "".join(texts.values()))
    assert len(declarations) == len(set(declarations)) > 200
    for page in ("client.md", "recipes.md", "testing.md"):
        assert not re.findall(r"\b(?:binding|portal|close_after|Adapter)\b", texts[page]), page
    assert "attempts_max: int | None = ..." in texts["client.md"]


def test_notes_stay_with_their_entry_or_stop_the_generator() -> None:
    notes = "<!-- notes -->\n\n### A rare case\n\n<!-- end of notes -->"
    committed = f"# Page\n\n## a\n\nold\n\n{notes}\n\n## b\n"
    assert with_notes("# Page\n\n## b\n\n## a\n\nnew\n", committed) == f"# Page\n\n## b\n\n## a\n\nnew\n\n{notes}\n"
    with pytest.raises(LookupError, match="## a"):
        with_notes("# Page\n\n## b\n", committed)
    for end in ("", "<!-- end of notes --> "):
        with pytest.raises(LookupError, match="a mark"):
            with_notes("# Page\n\n## a\n", committed.replace("<!-- end of notes -->", end))


@pytest.mark.parametrize(
    ("docstring", "markdown"),
    [
        ("AWS_* or <name>, not `a < *b`.", r"AWS_\* or &lt;name>, not `a < *b`."),
        ("Use --data-dir.", "Use `--data-dir`."),
        ("Attributes:\n    a, b: one\n        more.\n    c: two.", "Attributes:\n\n- `a, b`: one more.\n- `c`: two."),
        ("Kinds:\n* one\n  more\n* two", "Kinds:\n\n- one more\n- two"),
        ("Order:\n\n    a -> b", "Order:\n\n```text\na -> b\n```"),
        ("Text.\nSource: a paper,\nsection 5.", "Text."),
    ],
)
def test_docstring_becomes_markdown(docstring: str, markdown: str) -> None:
    assert prose(docstring) == markdown
