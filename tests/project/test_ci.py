"""`.ci/run` records results. It runs in a repository whose README has a trivial test command."""

import os
import re
import shutil
import subprocess

import pytest

from tests.build import REPOSITORY
from tests.servers import require_tool
from tests.shards import ALWAYS, SHARDS

pytestmark = pytest.mark.long

#: The two expensive files are in the first two shards.
FILES = {
    ".gitignore": "__pycache__/",
    "kernel/source.py": "",
    "docs/guide.md": "",
    "docs/unread.md": "",
    "docs/guarantees.md": "<!-- test_a -->",
    "tests/__init__.py": "",
    "tests/helper.py": 'PAGE = "docs/guide.md"',
    "tests/test_first.py": "",
    "tests/test_second.py": "from tests.helper import PAGE",
    "tests/costs.txt": "30 0 1 tests/test_first.py\n20 0 1 tests/test_second.py",
    "tests/newest.txt": "tests/test_first.py::TestOne",
    **{f"tests/{name}.txt": "tests/other" for name in ("quick", "lowest", "windows")},
}


class Checkout:
    def __init__(self, folder):
        self.path = folder / "checkout"
        (self.path / ".ci").mkdir(parents=True)
        shutil.copy(REPOSITORY / ".ci/run", self.path / ".ci")
        (self.path / "README.md").write_text("""eval "$COMMAND" # pip install -q -e '.[test]'\n""")
        for name in ("affected.py", "build.py", "changed.py", "shards.py"):
            self.write(f"tests/{name}", (REPOSITORY / "tests" / name).read_text())
        for name, text in FILES.items():
            self.write(name, text)
        (folder / "apt-get").symlink_to(require_tool("true"))  # nothing is to be installed
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("GIT_", "TRIMARAN_"))}
        self.environment = inherited | {"PATH": f"{folder}:{os.environ['PATH']}", "GIT_CONFIG_GLOBAL": os.devnull}
        self.git("init")
        self.commit()

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def git(self, *arguments):
        command = [require_tool("git"), "-c", "user.name=test", "-c", "user.email=test@example.org", *arguments]
        return subprocess.check_output(command, cwd=self.path, env=self.environment, text=True).strip()

    def commit(self):
        self.git("add", ".")
        self.git("commit", "--allow-empty", "-m", "a commit")

    def run(self, *arguments, command="true", **variables):
        environment = self.environment | variables | {"COMMAND": command}
        return subprocess.run([self.path / ".ci/run", *arguments], env=environment, capture_output=True, text=True)

    def results(self):
        return dict(
            re.findall(r"(?m)^([\w-]+) +(passed|outdated|failed|unfinished|not run)", self.run("--status").stdout)
        )

    def source_and_seed(self):
        return re.search(r"Source (\w+): a release needs seed (\d+)", self.run("--status").stdout).groups()

    def pass_parts(self, parts):
        source, seed = self.source_and_seed()
        for part in parts:
            self.write(f".git/ci/{source}/{part}/{seed}", f"passed {self.git('rev-parse', 'HEAD')}\n")


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


def test_every_shard_is_a_part(checkout):
    assert {part for part in checkout.results() if part.startswith(("always", "shard"))} == {ALWAYS, *SHARDS}


def test_newest_result_of_a_part_is_recorded_for_its_source(checkout):
    for command, code, result in [("true", 0, "passed"), ("false; true", 1, "failed"), ("true", 0, "passed")]:
        assert checkout.run("readme", command=command).returncode == code
        assert checkout.results()["readme"] == result
    _, seed = checkout.source_and_seed()
    checkout.write("kernel/source.py", "changed")
    checkout.commit()
    assert set(checkout.results().values()) == {"not run"}
    assert checkout.source_and_seed()[1] != seed


@pytest.mark.parametrize(
    ("name", "text", "outdated"),
    [
        ("docs/unread.md", "changed", {"lint", ALWAYS}),
        ("docs/guide.md", "changed", {"lint", ALWAYS, SHARDS[1]}),
        ("docs/guarantees.md", "changed <!-- test_a -->", {"lint", ALWAYS}),
        ("tests/test_first.py", "changed", {"lint", ALWAYS, SHARDS[0], "newest"}),
        ("tests/test_new.py", "", {"lint", ALWAYS}),
        ("docs/guarantees.md", "<!-- test_b -->", "all"),
        ("tests/helper.py", "changed", "all"),
        ("deploy/chart.yaml", "", "all"),
    ],
)
def test_change_outside_the_source_outdates_only_the_parts_that_have_it(checkout, name, text, outdated):
    parts, before = set(checkout.results()), checkout.source_and_seed()
    checkout.pass_parts(parts)
    checkout.write(name, text)
    checkout.commit()
    outdated = parts if outdated == "all" else outdated
    assert checkout.results() == {part: "outdated" if part in outdated else "passed" for part in parts}
    assert checkout.source_and_seed() == before
    assert checkout.run("--status").returncode == 1


def test_failure_outlasts_a_change_of_the_docs(checkout):
    checkout.run("readme", command="false")
    checkout.write("docs/unread.md", "changed")
    checkout.commit()
    assert checkout.results()["readme"] == "failed"


def test_pass_at_a_commit_that_is_gone_does_not_count(checkout):
    source, seed = checkout.source_and_seed()
    checkout.write(f".git/ci/{source}/lint/{seed}", f"passed {'0' * 40}\n")
    assert checkout.results()["lint"] == "outdated"


def test_later_success_does_not_hide_a_failure(checkout, tmp_path):
    done = checkout.run("readme", "readme", command=f"mkdir {tmp_path}/once || exit 0; exit 3")
    assert done.returncode == 1
    assert done.stdout.count("Failed: readme") == 1
    assert "(earlier failures: 1)" in checkout.run("--status").stdout


@pytest.mark.parametrize(
    ("before", "during", "result"),
    [("touch new", "rm new", "not run"), ("true", "echo >>README.md", "unfinished")],
    ids=["before", "during"],
)
def test_success_with_uncommitted_changes_is_not_recorded(checkout, before, during, result):
    subprocess.run(before, shell=True, cwd=checkout.path, check=True)
    assert checkout.run("readme", command=during).returncode == 0
    assert checkout.results()["readme"] == result


def test_release_runs_the_parts_that_have_not_passed(checkout):
    checkout.pass_parts(checkout.results().keys() - {"readme"})
    assert checkout.run("--status").returncode == 1
    assert "Parts: readme\n" in checkout.run("--all").stdout
    assert checkout.run("--status").returncode == 0


def test_release_needs_the_seed_of_its_source_and_no_failure_with_another(checkout):
    checkout.pass_parts(checkout.results().keys() - {"readme"})
    for seed, command, code in [("1", "true", 1), ("1", "false", 1), ("", "true", 1), ("1", "true", 0)]:
        checkout.run("readme", command=command, TRIMARAN_FAULT_SEED=seed)
        assert checkout.run("--status").returncode == code


def test_release_fails_and_names_the_seed_that_has_not_passed(checkout):
    checkout.pass_parts(checkout.results().keys() - {"readme"})
    checkout.run("readme", command="false", TRIMARAN_FAULT_SEED="1")
    done = checkout.run("--all")
    assert done.returncode == 1
    assert "to repeat: TRIMARAN_FAULT_SEED=1 .ci/run readme\n" in done.stdout
    assert "Parts: none" in checkout.run("--all").stdout


def test_release_ignores_the_seed_of_the_caller(checkout):
    checkout.pass_parts(checkout.results().keys() - {"readme"})
    assert checkout.run("--all", TRIMARAN_FAULT_SEED="7").returncode == 0


def test_release_refuses_uncommitted_changes(checkout):
    checkout.pass_parts(checkout.results().keys() - {"readme"})
    (checkout.path / "new").touch()
    done = checkout.run("--all")
    assert (done.returncode, done.stdout) == (2, "")


def test_seed_must_be_a_number(checkout):
    assert checkout.run("readme", TRIMARAN_FAULT_SEED="abc").returncode == 2
    assert checkout.results()["readme"] == "not run"


def test_variables_of_the_caller_leave_no_test_out(checkout):
    command = 'test -z "${PYTEST_ADDOPTS-}${TRIMARAN_SIM_SEEDS-}"'
    assert checkout.run("readme", command=command, PYTEST_ADDOPTS="-k x", TRIMARAN_SIM_SEEDS="1").returncode == 0


@pytest.mark.parametrize("part", ["shard-8", "lint+always", "always+", "--every"])
def test_unknown_part_is_refused(checkout, part):
    done = checkout.run("readme", part)
    assert done.returncode == 2
    assert f'unknown part "{part}"' in done.stderr
    assert checkout.results()["readme"] == "not run"
