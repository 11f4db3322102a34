"""`.ci/check` finds the tests of a change, and fails if any of its steps does."""

import os
import shutil
import subprocess
import sys
from pathlib import PurePosixPath

import pytest

from tests.build import PACKAGES, REPOSITORY
from tests.changed import TIDY, selected_tests
from tests.servers import require_tool


def selected(*names):
    return set(selected_tests(map(PurePosixPath, names))) - set(TIDY)


@pytest.fixture(autouse=True)
def _in_the_repository(monkeypatch):
    monkeypatch.chdir(REPOSITORY)


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("kernel/trimaran/mvcc/store.py", "tests/kernel/mvcc"),
        ("kernel/trimaran/clock.py", "tests/kernel"),
        ("lib/trimaran_client/locks/spare_leases.py", "tests/lib/client"),
        ("lib/trimaran_client/deleted/module.py", "tests/lib/client"),
        ("plugins/auth/trimaran_jwt/oidc/tokens.py", "tests/plugins/auth"),
        ("plugins/pages/trimaran_console/static/app.js", "tests/plugins/pages/console"),
        ("apps/trimaran_cli/templates/README.md", "tests/apps/cli"),
        ("tests/lib/settings/test_home.py", "tests/lib/settings/test_home.py"),
        ("tests/kernel/raft/scenarios/prevote.txt", "tests/kernel/raft"),
        ("docs/locks.md", "tests/project/manual"),
        ("docs/examples/shop/shop.py", "tests/project/examples"),
        ("lib/trimaran_snapshot/bolt.py", "tests/system/durability"),
        ("README.md", "tests/project/manual"),
        ("deploy/chart/values.yaml", "tests/project/deploy"),
    ],
)
def test_changed_file_selects_its_tests(changed, tests):
    assert selected(changed) == {tests}


def test_every_package_but_the_kernel_has_a_folder_of_its_own():
    for name, path in PACKAGES.items():
        depths = {tests.count("/") for tests in selected(f"{path.relative_to(REPOSITORY)}/__init__.py")}
        assert min(depths) >= 2 or name == "trimaran", name


def test_file_that_concerns_all_tests_selects_the_readmes_and_none_twice():
    found = selected("pyproject.toml", "kernel/trimaran/mvcc/store.py", "apps/trimaran_cli/serve.py")
    assert {"tests/kernel", "tests/lib/server", "tests/apps/cli"} <= found
    assert not [name for name in found if name.startswith(("tests/kernel/", "tests/apps/cli/"))]


def test_deleted_test_is_not_selected():
    assert not selected("tests/kernel/test_deleted.py")


class Clone:
    """A clone whose tools only print their arguments, and fail if the variable FAIL names them."""

    def __init__(self, folder):
        self.path = folder / "origin"
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
        self.environment = inherited | {"GIT_CONFIG_GLOBAL": os.devnull, "PATH": path}
        for name in (".ci/check", ".gitignore", "pyproject.toml", "tests/build.py", "tests/changed.py"):
            shutil.copy(REPOSITORY / name, self.write(name))
        self.write(".ci/check").chmod(0o755)
        for name in ("__init__.py", "constraints.txt", *(f"lib/{each}/test_a.py" for each in "abcd")):
            self.write(f"tests/{name}")
        self.git("init", "--initial-branch=main")
        self.commit()
        self.git("clone", ".", "../clone")
        self.path = folder / "clone"
        self.write(".venv-dev/installed").write_text(self.git("hash-object", "pyproject.toml"))
        for tool in ("ruff", "mypy", "pytest"):
            (file := self.write(f".venv-dev/bin/{tool}")).write_text(f'#!/bin/sh\necho "$@"; [ "$FAIL" != {tool} ]\n')
            file.chmod(0o755)

    def write(self, name):
        (file := self.path / name).parent.mkdir(parents=True, exist_ok=True)
        file.touch()
        return file

    def git(self, *arguments):
        command = [require_tool("git"), "-c", "user.name=test", "-c", "user.email=test@example.org", *arguments]
        return subprocess.check_output(command, cwd=self.path, env=self.environment, text=True)

    def commit(self):
        self.git("add", ".")
        self.git("commit", "-m", "a commit")

    def check(self, *arguments, fail=""):
        environment = self.environment | {"FAIL": fail}
        return subprocess.run([self.path / ".ci/check", *arguments], env=environment, capture_output=True, text=True)


@pytest.fixture
def clone(tmp_path):
    return Clone(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("base", "packages"), [([], "abc"), (["HEAD~1"], "bc")])
def test_all_commits_since_the_base_and_new_files_count(clone, base, packages):
    for name in "ab":
        clone.write(f"lib/trimaran_{name}/module.py")
        clone.commit()
    clone.write("lib/trimaran_c/module.py")
    done = clone.check(*base)
    assert done.returncode == 0, done.stderr
    assert {word for word in done.stdout.split() if word.startswith("tests/")} == {
        *TIDY,
        *(f"tests/lib/{name}" for name in packages),
    }


@pytest.mark.long
@pytest.mark.parametrize("tool", ["ruff", "mypy", "pytest"])
def test_any_failed_step_fails_the_check_after_all_have_run(clone, tool):
    done = clone.check(fail=tool)
    assert done.returncode == 1
    assert f"Failed: {tool}" in done.stdout
    assert TIDY[0] in done.stdout


@pytest.mark.long
def test_unknown_base_is_an_error(clone):
    done = clone.check("no-such-commit")
    assert (done.returncode != 0, done.stdout) == (True, "")
    assert "no-such-commit" in done.stderr
