"""tests/constraints.txt fixes the version of everything that the README's test command installs."""

import tomllib

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.build import REPOSITORY

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]


def requirements(extra=None):
    for each in map(Requirement, PROJECT["optional-dependencies"][extra] if extra else PROJECT["dependencies"]):
        if each.name == PROJECT["name"]:
            yield from (required for name in each.extras for required in requirements(name))
        else:
            yield each


def test_each_requirement_has_a_fixed_version_that_satisfies_it():
    lines = (REPOSITORY / "tests/constraints.txt").read_text().splitlines()
    pins = [Requirement(line) for line in lines if not line.startswith("#")]
    versions = {
        pin.name: str(pin.specifier).removeprefix("==") for pin in pins if not pin.marker or pin.marker.evaluate()
    }
    wanted = [each for each in (*requirements(), *requirements("test")) if not each.marker or each.marker.evaluate()]
    assert len(wanted) > 20
    unmet = [str(each) for each in wanted if versions.get(canonicalize_name(each.name), "0") not in each.specifier]
    assert unmet == [], "renew the constraints, as docs/contributing/checks.md describes"


def test_readme_installs_the_tests_with_them_but_not_trimaran_itself():
    installs = [line for line in (REPOSITORY / "README.md").read_text().splitlines() if "pip install" in line]
    assert [("[test]" in line, "-c tests/constraints.txt" in line) for line in installs] == [
        (False, False),
        (True, True),
    ]
