"""Paths are made absolute by their declared type."""

from dataclasses import dataclass
from pathlib import Path

from trimaran.hooks.policy import ObserverPlugin
from trimaran_settings.keywords import resolve, without_file
from trimaran_settings.paths import with_absolute_paths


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
