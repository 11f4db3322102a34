"""The API explains itself in `help()` and in an editor, and the examples in its docstrings work.

In an example, `trimaran` is imported, `store` is an empty blocking store, and the working directory is empty.
"""

import ast
import builtins
import doctest
import inspect
import pydoc
import re
import subprocess
import sys
import textwrap

import pytest

import trimaran
from tests.build import source_files
from tests.project.manual.hover import hovers
from tests.servers import REPOSITORY, child_environment
from trimaran.client import BlockingClient, Client, CodecView
from trimaran.hooks import auth, storage, transport
from trimaran.recipes import BlockingWorkQueue
from trimaran_client.blocking.typed import BlockingCodecView

DJANGO = """
import django, doctest, sys
from django.conf import settings
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(TRIMARAN={"location": "data"}, DATABASES={"default": database}, INSTALLED_APPS=["trimaran_django"])
django.setup()
from django.core.management import call_command
call_command("migrate", verbosity=0)
if "run_jobs" in sys.argv[1]:
    import trimaran_django.fixtures
    trimaran_django.fixtures.pytest_addoption()
sys.exit(doctest.DocTestRunner().run(doctest.DocTestParser().get_doctest(sys.argv[1], {}, "example", None, 0)).failed)
"""
#: Public only for other modules of the client.
INTERNAL = {"backend", "binding", "inner", "of", "portal", "run"}
STORE_METHODS = [name for name in dir(BlockingClient) if not name.startswith("_") and name not in INTERNAL]
QUEUE_METHODS = [name for name in dir(BlockingWorkQueue) if not name.startswith("_") and name not in INTERNAL]


def docstrings(node, name):
    """They are read from the source, because compiled modules have none."""
    yield name, ast.get_docstring(node) or ""
    for child in node.body:
        if isinstance(child, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            yield from docstrings(child, f"{name}:{child.name}")


def examples():
    for path in source_files():
        if ">>> " in (source := path.read_text()):
            module = re.sub(r".*/(?=trimaran\w*/)", "", path.as_posix())
            yield from ((name, text) for name, text in docstrings(ast.parse(source), module) if ">>> " in text)


EXAMPLES = dict(examples())
IN_DJANGO = [name for name in EXAMPLES if name.startswith("trimaran_django")]


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in EXAMPLES if name not in IN_DJANGO])
def test_example_prints_what_it_shows(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    text, report = EXAMPLES[name], []
    if "traced" in text:
        pytest.importorskip("opentelemetry.trace", reason="needs the extra otel")
    listener = {"listen_client_urls": "http://127.0.0.1:0"} if ":2379" in text else {}
    with trimaran.open_node_blocking(storage="memory", **listener) as store:
        text = text.replace("http://127.0.0.1:2379", "".join(store.client_urls))
        example = doctest.DocTestParser().get_doctest(text, {"trimaran": trimaran, "store": store}, name, None, 0)
        failed, _ = doctest.DocTestRunner(verbose=False).run(example, out=report.append)
    assert not failed, "".join(report)


@pytest.mark.long
@pytest.mark.parametrize("name", IN_DJANGO)
def test_example_for_django_prints_what_it_shows(name, tmp_path):
    pytest.importorskip("django", reason="needs Django (the dev extra)")
    run_python(tmp_path, "-c", DJANGO, EXAMPLES[name])


@pytest.mark.long
def test_each_fixture_shows_a_test_that_passes(tmp_path):
    source = ast.parse((REPOSITORY / "apps/trimaran_testing/fixtures.py").read_text())
    texts = [text for name, text in docstrings(source, "") if name == "" or name.startswith(":trimaran_")]
    tests = [textwrap.dedent(re.search(r"(?m)(^    .*\n?\n?)+", text)[0]) for text in texts]
    (tmp_path / "test_shown.py").write_text("\n".join(["import asyncio, trimaran", *tests]))
    printed = run_python(tmp_path, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest")
    assert f"{len(tests)} passed" in printed


def run_python(folder, *arguments):
    done = subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=child_environment(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def shows_blocking_code(text):
    code = "\n".join(re.findall(r"(?m)^ *(?:>>>|\.\.\.) .*", text))
    return bool(code) and not re.search(r"\b(await|async)\b", code)


def test_each_method_of_a_store_and_a_work_queue_shows_blocking_code():
    methods = [getattr(BlockingClient, name) for name in STORE_METHODS]
    methods += [getattr(BlockingWorkQueue, name) for name in QUEUE_METHODS]
    assert len(methods) > 45
    assert [each for each in methods if not shows_blocking_code(inspect.getdoc(each))] == []


@pytest.mark.parametrize(("blocking", "other"), [(BlockingClient, Client), (BlockingCodecView, CodecView)])
def test_both_forms_have_the_same_docstrings_and_parameters(blocking, other):
    for name in (name for name in dir(blocking) if not name.startswith("_") and name not in INTERNAL):
        ours, theirs = getattr(blocking, name), getattr(other, name)
        assert inspect.getdoc(ours) == inspect.getdoc(theirs), name
        if callable(ours):
            assert inspect.signature(ours).parameters == inspect.signature(theirs).parameters, name


@pytest.mark.parametrize("name", ["Election", "Lock", "PeriodicJob", "PriorityQueue", "Queue", "WorkQueue"])
def test_both_forms_of_a_recipe_have_the_same_docstrings(name):
    blocking, other = getattr(trimaran.recipes, f"Blocking{name}"), getattr(trimaran.recipes, name)
    # The blocking `consume` runs on threads of its own, and says so.
    shared = {each for each in dir(blocking) if not each.startswith("_") and hasattr(other, each)} - {"consume"}
    assert shared - INTERNAL
    for each in shared - INTERNAL:
        assert inspect.getdoc(getattr(blocking, each)) == inspect.getdoc(getattr(other, each)), each


def test_each_recipe_that_the_guides_call_has_an_example():
    guides = "".join(page.read_text() for page in (REPOSITORY / "docs").glob("*.md"))
    called = set(re.findall(r"\brecipes\.(\w+)\(", guides)) - {"Endpoint"}
    called |= set(re.findall(r"`(\w+_blocking)\(store\b", guides))  # in the table of further recipes
    assert len(called) > 8
    assert [name for name in called if not shows_blocking_code(inspect.getdoc(getattr(trimaran.recipes, name)))] == []


def test_errors_that_docstrings_name_exist():
    modules = (builtins, trimaran, trimaran.errors, trimaran.recipes, trimaran.client, storage, transport, auth)
    sentences = re.findall(r"(?s)\b[Rr]aises\b(.*?)(?:\.\s|\Z)", " ".join(EXAMPLES.values()))
    named = set(re.findall(r"(?<![`\w])(?:[A-Z][a-z]+){2,}\b", " ".join(sentences)))
    assert len(named) > 30
    assert [name for name in named if not any(hasattr(module, name) for module in modules)] == []


def test_help_begins_with_an_example():
    first_screen = pydoc.plain(pydoc.render_doc(trimaran)).splitlines()[:15]
    assert any("open_store_blocking" in line for line in first_screen)


@pytest.mark.long
def test_editor_shows_blocking_code_for_a_blocking_store(tmp_path):
    pytest.importorskip("pyright", reason="needs pyright (the dev extra)")
    head = ["import trimaran, trimaran_django", 'store = trimaran.open_store_blocking("data")']
    names = [f"store.{name}" for name in STORE_METHODS] + [f'store.work_queue("a").{name}' for name in QUEUE_METHODS]
    names += ["store.close", "store.typed(int).live", 'store.lock("a").holder', 'store.election("a").campaign']
    names += ['store.lock("a").__enter__().held', "trimaran.open_store_blocking", "trimaran.connect_blocking"]
    names += ["trimaran_django.store.lock", "trimaran_django.store.work_queue"]
    (tmp_path / "program.py").write_text("\n".join(head + names))
    shown = hovers(tmp_path / "program.py", [(line, len(name) - 1) for line, name in enumerate(names, len(head))])
    assert [name for name, text in zip(names, shown, strict=True) if not shows_blocking_code(text)] == []


@pytest.mark.long
def test_editor_keeps_the_types_of_generic_methods(tmp_path):
    pytest.importorskip("pyright", reason="needs pyright (the dev extra)")
    head = ["import trimaran", "from trimaran.api.messages import *", 'store = trimaran.open_store_blocking("data")']
    types = {
        'store.typed(int).get("k")': "int | None",
        'store.typed(int).live("k", default=0).value': "int",
        'store.call("/a", StatusRequest(), StatusResponse)': "StatusResponse",
    }
    (tmp_path / "program.py").write_text("\n".join(head + [f"v{at} = {each}" for at, each in enumerate(types)]))
    shown = hovers(tmp_path / "program.py", [(len(head) + at, 0) for at in range(len(types))])
    assert [text.splitlines()[0].partition(": ")[2] for text in shown] == list(types.values())
