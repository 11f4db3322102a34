"""tests/ mirrors the source, and the tests that guard data, secrets, access or a released format run before each landing."""

from itertools import groupby

import pytest

from tests.build import REPOSITORY

TESTS = REPOSITORY / "tests"
#: No test in these may be marked `extended`. Other files have such tests too, among tests that may be.
GUARDS = [
    "kernel",
    "system",
    "compatibility/differential",
    "compatibility/released",
    "compatibility/interop/test_etcdctl_auth.py",
    "compatibility/interop/test_secrets.py",
    "plugins/admission",
    "plugins/auth",
    "plugins/observer",
    "plugins/order",
    "plugins/storage",
    "plugins/tasks",
    "plugins/testing",
    "plugins/transport",
    "plugins/commands/test_snapshot_s3.py",
    "plugins/frontend/etcd/test_client_tls.py",
    "plugins/frontend/console/test_access.py",
    "plugins/frontend/console/test_hostile.py",
    "project/deploy/test_chart_recovery.py",
    "project/deploy/test_chart_secrets.py",
    "project/deploy/test_image_settings.py",
    "project/examples/test_access_control.py",
    "project/examples/test_compose.py",
]


def folders_with_tests(root):
    return {path.parent.relative_to(TESTS).as_posix() for path in root.rglob("test_*.py")}


def mirrored_packages():
    """The folder in tests/ for each package and its parent: `kernel/raft`, `plugins/frontend/etcd`, `plugins/client/undo`."""
    for path in [*REPOSITORY.glob("kernel/**/__init__.py"), *REPOSITORY.glob("plugins/**/__init__.py")]:
        names = [part.removeprefix("trimaran_") for part in path.relative_to(REPOSITORY).parent.parts]
        parts = [name for name, _ in groupby(names) if name != "trimaran"]
        yield from ("/".join(parts), "/".join(parts[:-1]))


def test_every_test_is_in_one_of_the_top_folders():
    tops = {folder.partition("/")[0] for folder in folders_with_tests(TESTS)}
    assert tops == {"kernel", "plugins", "system", "compatibility", "project", "benchmark"}


def test_folders_of_kernel_and_plugin_tests_are_named_after_packages():
    folders = folders_with_tests(TESTS / "kernel") | folders_with_tests(TESTS / "plugins")
    assert not folders - set(mirrored_packages())


def test_every_kind_of_plugin_has_a_folder():
    kinds = {path.parent.name for path in (REPOSITORY / "plugins").glob("*/trimaran_*")}
    assert not [kind for kind in kinds if not folders_with_tests(TESTS / "plugins" / kind)]


@pytest.mark.parametrize("guard", GUARDS)
def test_guard_is_in_the_landing_run(guard):
    files = [TESTS / guard] if guard.endswith(".py") else list((TESTS / guard).rglob("*.py"))
    assert files
    assert not [file for file in files if "mark.extended" in file.read_text()]
