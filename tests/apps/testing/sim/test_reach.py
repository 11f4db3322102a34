"""The command that measures the simulator's reach."""

import re

import pytest
from click.testing import CliRunner

pytest.importorskip("coverage")

from tests.apps.testing.sim import reach

SOURCE = '''\
LIMIT = 1

class Parser:
    def parse(self, text):
        """Not a statement."""
        try:
            number = int(text)
        except TypeError:
            raise
        except ValueError:
            return None
        if number > LIMIT:
            raise OverflowError(
                number
            )
        return number
'''


def test_only_statements_in_functions_count_and_untaken_error_branches_are_listed(tmp_path):
    file = tmp_path / "parser.py"
    file.write_text(SOURCE)
    executed = [{str(file): [1, 3, 4, 6, 7, 8, 10, 11]}, {str(file): [6, 7, 12, 16]}]
    (module,) = reach.analyze({"trimaran/parser.py": file}, executed)
    assert (len(module.statements), module.missed) == (9, {9, 13})
    lines = list(reach.report([module], ("trimaran/",)))
    assert lines[1:3] == [
        "trimaran/parser.py:8 Parser.parse: except TypeError",
        "trimaran/parser.py:13 Parser.parse: raise OverflowError",
    ]
    assert "kernel 9 77.8 % 2 85 % not reached" in [" ".join(line.split()) for line in lines]


def test_every_path_of_a_group_exists():
    paths = reach.source_files()
    for prefix in [prefix for group in reach.GROUPS for prefix in (*group.paths, *group.without)]:
        assert any(path.startswith(prefix) for path in paths), prefix


def test_unknown_package_is_refused():
    result = CliRunner().invoke(reach.main, ["--package", "nope"])
    assert result.exit_code == 2
    assert "no source file is in nope/" in result.output


@pytest.mark.long
@pytest.mark.source
def test_one_seed_reaches_much_of_the_kernel():
    result = CliRunner().invoke(reach.main, ["--seeds", "1", "--package", "trimaran/raft"])
    assert result.exit_code == 0, result.output
    assert 30 < float(re.search(r"^kernel +\d+ +([\d.]+) %", result.output, re.MULTILINE)[1]) < 100
    assert {path.split("/")[1] for path in re.findall(r"^(\S+\.py):\d+ ", result.output, re.MULTILINE)} == {"raft"}
