"""tests/ mirrors the source."""

from tests.build import PACKAGES, REPOSITORY, SOURCE_FOLDERS
from tests.changed import mirror

TESTS = REPOSITORY / "tests"


def folders_with_tests(root):
    return {path.parent.relative_to(TESTS).as_posix() for path in root.rglob("test_*.py")}


def mirrored_packages():
    """The folder in tests/ for each package and its parent: `kernel/raft`, `plugins/frontend/etcd`, `lib/client/undo`."""
    for path in [path for package in PACKAGES.values() for path in package.rglob("__init__.py")]:
        folder = mirror(path.relative_to(REPOSITORY).parent).relative_to("tests")
        yield from (str(folder), str(folder.parent))


def test_every_test_is_in_one_of_the_top_folders():
    tops = {folder.partition("/")[0] for folder in folders_with_tests(TESTS)}
    assert tops == {*SOURCE_FOLDERS, "system", "compatibility", "project", "benchmark", "platforms"}


def test_folders_of_source_tests_are_named_after_packages():
    folders = {folder for top in SOURCE_FOLDERS for folder in folders_with_tests(TESTS / top)}
    assert not folders - {*SOURCE_FOLDERS, *mirrored_packages()}


def test_every_kind_of_plugin_has_a_folder():
    kinds = {path.parent.name for path in (REPOSITORY / "plugins").glob("*/trimaran_*")}
    assert not [kind for kind in kinds if not folders_with_tests(TESTS / "plugins" / kind)]


def test_readme_has_short_tests_of_the_kernel_the_client_the_shared_store_and_the_command_line():
    listed = (TESTS / "quick.txt").read_text().splitlines()
    assert {"-m=not long", "tests/kernel"} <= set(listed)
    for folder in ("tests/lib/client/", "tests/apps/host/shared/", "tests/apps/cli/"):
        assert any(line.startswith(folder) for line in listed)
