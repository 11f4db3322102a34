"""Paths are made absolute by their declared type."""

import threading
from dataclasses import dataclass
from pathlib import Path

import pytest

from trimaran.hooks.policy import ObserverPlugin
from trimaran_host.shared.plan import make_plan
from trimaran_settings.keywords import resolve, without_file
from trimaran_settings.paths import with_absolute_paths
from trimaran_support import locations


@dataclass
class Options:
    output: Path
    inputs: list[Path]
    url_path: str


def absolute(**keywords):
    return resolve(with_absolute_paths(without_file(keywords), resolve(keywords).config)).config


def test_only_options_with_the_type_path_become_absolute(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    existing = f"../{tmp_path.name}"
    config = absolute(
        observers=[ObserverPlugin("own", "", print, options_type=Options)],
        plugin_options={"observer.own": {"output": Path("../new"), "url-path": existing}},
        plugin_option=['observer.own.inputs=["a"]'],
    )
    expected = {"output": tmp_path.parent / "new", "inputs": [f"{tmp_path}/a"], "url-path": existing}
    assert config.plugin_options["observer.own"] == expected


def test_literals_and_inline_tables_are_not_paths():
    prefixes = {"a": "a.json", "b": "true", "c": {"type": "object"}}
    config = absolute(admission="schema", plugin_options={"admission.schema": {"prefixes": prefixes}})
    assert config.plugin_options["admission.schema"]["prefixes"] == prefixes | {"a": str(Path.cwd() / "a.json")}


def test_peer_url_stays_as_written():
    assert absolute(initial_cluster="default=unix://m:1").initial_advertise_peer_urls == ("unix://m:1",)


@pytest.mark.parametrize(
    "keywords",
    [
        {"backup_url": "release/backup/app"},
        {"tasks": "backup", "plugin_options": {"tasks.backup": {"url": "release/backup/app"}}},
        {"tasks": "backup", "plugin_option": ["tasks.backup.url=release/backup/app"]},
    ],
)
def test_links_in_a_backup_path_are_resolved_for_the_host_but_not_for_its_terms(tmp_path, monkeypatch, keywords):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "release").mkdir(), (tmp_path / "shared").mkdir()
    (tmp_path / "release/backup").symlink_to("../shared")
    assert absolute(**keywords).plugin_options["tasks.backup"]["url"] == f"{tmp_path}/shared/app"
    assert make_plan("data", keywords).terms.settings["tasks.backup.url"] == f"{tmp_path}/release/backup/app"


def test_dangling_link_and_hanging_file_system_leave_a_path_unchanged(tmp_path, monkeypatch):
    (tmp_path / "volume").symlink_to("not mounted")
    assert locations.without_links(f"{tmp_path}/volume/app") == f"{tmp_path}/volume/app"
    (tmp_path / "not mounted").mkdir()
    responds = threading.Event()
    with monkeypatch.context() as patched:
        patched.setattr(locations, "_RESOLVE_S", 0.01)
        patched.setattr(locations, "exists", lambda _: responds.wait())
        found = locations.without_links(f"{tmp_path}/volume/app")
        responds.set()
    assert found == f"{tmp_path}/volume/app"
