"""A shared store runs plugins that are files or modules."""

import os
from importlib import import_module
from pathlib import Path

import pytest

from tests.apps.host.shared.hosts import guest, hosts, replace_host, until
from tests.lib.settings import sources
from tests.lib.settings.sources import NONEMPTY, REMOTE, STAFF, write
from trimaran import errors, open_store_blocking


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def refusal(store):
    with pytest.raises(errors.ApiError) as raised:
        store.put("k", b"")
    return str(raised.value)


@pytest.mark.parametrize("place", ["file", "module", "module off the path"])
def test_first_example_runs_in_the_host(place, monkeypatch):
    name = f"nonempty_{len(place)}"
    plugin = write(f"src/{name}.py", NONEMPTY)
    with monkeypatch.context() as importing:
        (monkeypatch if place == "module" else importing).syspath_prepend(Path("src").absolute())
        plugin = plugin if place == "file" else import_module(name)
    with open_store_blocking("data", admission=[plugin]) as store:
        assert "must not be empty" in refusal(store)
    with guest(Path("data").absolute()) as command:
        assert "only its program can check" in refusal(command)


def test_new_host_runs_the_version_that_its_program_has_read():
    with open_store_blocking("data", admission=write("check.py", NONEMPTY)) as store:
        os.remove("check.py")
        replace_host(Path("data"))
        assert "must not be empty" in refusal(store)


@pytest.mark.parametrize("change", ["", "# newer"])
def test_new_version_or_path_is_pending_and_not_a_conflict(change, caplog):
    def release(folder, change):
        plugins = {"storage": REMOTE, "authorization": STAFF, "wrappers": sources.wrapper(False)}
        paths = {name: write(f"{folder}/{name}.py", source + change) for name, source in plugins.items()}
        options = {"storage.remote": {"password": {"from_file": write("password", "right\n")}}}
        return open_store_blocking("data", **paths, plugin_options=options)

    old = release("one", "")
    with release("one" if change else "two", change) as new:
        with old:
            old.put("k", b"v")
            assert "plugin authorizer.staff is sha256:" in caplog.text
            assert "The change is pending" in caplog.text
        until(lambda: len(hosts(Path("data"))) == 2)
        assert new.get("k").value == b"v"
