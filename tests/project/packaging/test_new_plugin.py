"""`trimaran plugin new`: the new package is built as its own distribution, installed with trimaran, and tested.

The new environment can use the packages of the one that runs this test, so that nothing is downloaded.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from trimaran.hooks.loader import KINDS
from trimaran_cli import main
from trimaran_cli.scaffold import SCAFFOLDS

NAMES = {
    "authorizer": "teams",
    "admission": "numbers",
    "observer": "denials",
    "services": "counting",
    "tasks": "tally",
    "pages": "notice",
    "commands": "count",
    "storage": "journal",
    "wrapper": "compressed",
    "transport": "unix",
    "auth": "static",
    "order": "onefile",
    "frontend": "lines",
}


def new(*arguments: str) -> Result:
    return CliRunner().invoke(main, ["plugin", "new", *arguments])


def run(*command: object, within: Path | None = None) -> str:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False, env=environment, cwd=within)
    assert done.returncode == 0, f"{' '.join(words)}\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """A new package of each kind."""
    folder = tmp_path_factory.mktemp("packages")
    for kind, name in NAMES.items():
        assert new(kind, name, "--into", str(folder / kind)).exit_code == 0
    return {kind: folder / kind for kind in NAMES}


@pytest.fixture(scope="module")
def python(packages: dict[str, Path], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The Python of an environment with all of the packages installed, from wheels."""
    venv = tmp_path_factory.mktemp("environment")
    run(sys.executable, "-m", "venv", "--without-pip", venv)
    python = venv / "bin" / "python"
    site = run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip()
    # This also finds packages that are installed here in editable mode, by their .pth files.
    (Path(site) / "beside.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    wheels = venv / "wheels"
    for package in packages.values():
        subprocess.run(
            [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", wheels], cwd=package, check=True
        )
    built = sorted(wheels.glob("*.whl"))
    assert [wheel.name.partition("-")[0] for wheel in built] == sorted(f"trimaran_{name}" for name in NAMES.values())
    run(sys.executable, "-m", "pip", "--python", python, "install", "-q", "--no-deps", "--no-index", *built)
    return python


@pytest.mark.long
@pytest.mark.parametrize("kind", NAMES)
def test_generated_package_passes_its_tests_when_installed(kind: str, packages: dict[str, Path], python: Path) -> None:
    printed = run(
        python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest", "--rootdir", packages[kind],
        "-c", packages[kind] / "pyproject.toml", packages[kind] / "tests",
    )  # fmt: skip
    assert re.search(r"^\d+ passed(, \d+ skipped)? in", printed, re.MULTILINE), printed
    where = run(python, "-c", f"import trimaran_{NAMES[kind]} as module; print(module.__file__)")
    assert str(python.parent.parent) in where, "the source was tested, and not what was installed"


@pytest.mark.long
def test_installed_plugins_are_listed_and_come_from_their_distributions(python: Path) -> None:
    listed = run(python, "-m", "trimaran", "plugins")
    for kind, name in NAMES.items():
        assert re.search(rf"^{kind} +{name} +trimaran-{name} 0\.1\.0 ", listed, re.MULTILINE), listed


@pytest.mark.long
def test_kernel_suite_runs_on_an_installed_storage_backend(python: Path, tmp_path: Path) -> None:
    """For a user who has installed trimaran and a storage backend, and has no tests of their own."""
    printed = run(
        python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest", "--rootdir", tmp_path,
        "-p", "trimaran_testing.backends", "--trimaran-storage", "journal", "--pyargs", "trimaran_testing.test_kernel",
        "-k", "watch or stopped or joining", within=tmp_path,
    )  # fmt: skip
    assert "3 passed" in printed


@pytest.mark.long
@pytest.mark.parametrize("kind", NAMES)
def test_generated_code_passes_the_linters(kind: str, packages: dict[str, Path]) -> None:
    for command in (["format", "--check"], ["check", "--select", "E,F,W,I,UP,B,PT,RUF"]):
        run(sys.executable, "-m", "ruff", *command, "--isolated", "--line-length", "120", within=packages[kind])


def test_every_kind_has_a_scaffold() -> None:
    assert set(SCAFFOLDS) == set(NAMES) == {kind.name for kind in KINDS}


# --- names and locations


@pytest.mark.parametrize(
    ("kind", "name", "said"),
    [
        (
            "storage",
            "My-Store",
            "'My-Store' is not a valid storage plugin name: it is part of a Python module's name",
        ),
        ("storage", "_store", "use a to z, digits and single underscores between them, like my_store"),
        ("storage", "1st", "is not a valid"),
        ("storage", "", "'' is not a valid"),
        ("storage", "../store", "is not a valid"),
        ("storage", "a" * 41, "has 41 characters; the maximum is 40"),
        ("auth", "lambda", "'lambda' is a Python keyword"),
        ("transport", "my_wire", "it is the scheme of peer URLs; use a to z and digits, like mywire"),
        ("storage", "sqlite", "a storage plugin called 'sqlite' is already installed, from trimaran: use another name"),
        ("frontend", "etcd", "is already installed"),
    ],
)
def test_invalid_name_is_rejected(kind: str, name: str, said: str, tmp_path: Path) -> None:
    done = new(kind, name, "--into", str(tmp_path / "new"))
    assert done.exit_code == 2
    assert said in " ".join(done.output.split())
    assert not (tmp_path / "new").exists()


def test_unknown_kind_is_rejected_with_the_valid_choices() -> None:
    done = new("gadget", "mine")
    assert done.exit_code == 2
    assert "'storage', 'wrapper', 'transport', 'auth', 'order', 'frontend'" in done.output


def test_nothing_is_overwritten(tmp_path: Path) -> None:
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "notes").write_text("keep")
    for into in (tmp_path / "mine", tmp_path / "mine" / "notes"):
        done = new("storage", "mine", "--into", str(into))
        assert done.exit_code == 1
        assert "already exists and will not be overwritten: use another --into" in " ".join(done.output.split())
    assert [path.name for path in (tmp_path / "mine").iterdir()] == ["notes"]


def test_unwritable_target_is_a_readable_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    done = new("storage", "mine", "--into", str(tmp_path / "file" / "below"))
    assert done.exit_code == 1
    assert ": Not a directory" in " ".join(done.output.split())
    assert "Traceback" not in done.output


def test_default_directory_is_named_after_the_plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    done = new("storage", "my_store")
    assert done.exit_code == 0
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file()) == [
        "trimaran-my-store/README.md",
        "trimaran-my-store/pyproject.toml",
        *(f"trimaran-my-store/src/trimaran_my_store/{name}" for name in
          ("__init__.py", "journal.py", "log.py", "py.typed", "state.py")),
        "trimaran-my-store/tests/test_contract.py",
    ]  # fmt: skip
    assert 'my_store = "trimaran_my_store"' in (tmp_path / "trimaran-my-store" / "pyproject.toml").read_text()
    assert done.output.splitlines()[-2].startswith("next: cd trimaran-my-store && ")
