"""Configuration that was factored or templated: YAML's merge keys, and variables that nothing has expanded."""

import pytest

from trimaran.node import ConfigError
from trimaran_settings.config_file import ConfigFileError, read_config_file
from trimaran_settings.keywords import resolve
from trimaran_support.locations import path_mistake


def read(folder, text):
    (folder / "etcd.yaml").write_text(text)
    return read_config_file(folder / "etcd.yaml").settings()


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        (
            "client-transport-security: &tls {cert-file: a}\npeer-transport-security: {<<: *tls, key-file: b}",
            {"cert_file": "a", "peer_cert_file": "a", "peer_key_file": "b"},
        ),
        ("defaults: &a {name: a}\n<<: *a\nname: own", {"name": "own"}),
        ("defaults: &a {name: a}\n<<: *a\nname:", {}),
        ("x-a: &a {name: a}\n.b: &b {<<: *a}\n<<: [*b, {name: c}]", {"name": "a"}),
        ("&a {<<: *a, name: a}", {"name": "a"}),
        ("<<: {name: a, Name: b}\nname: own", {"name": "own"}),
        ("name: &a a\ninitial-cluster-token: *a", {"name": "a", "initial_cluster_token": "a"}),
    ],
)
def test_merge_keys_and_anchors_are_resolved(tmp_path, text, settings):
    assert read(tmp_path, text) == settings


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name: a\n<<: text", "(?s)is not valid YAML: .*expected a mapping or list of mappings for merging.*line 2"),
        ("[a]: b", ":1: expected the name of a setting"),
        ("client-transport-securty: &a {auto-tls: true}\npeer-transport-security: *a", "unknown setting"),
    ],
)
def test_invalid_merges_and_misspelt_keys_are_reported(tmp_path, text, message):
    with pytest.raises(ConfigFileError, match=message):
        read(tmp_path, text)


@pytest.mark.parametrize("name", ["data_dir", "wal_dir", "backup_url", "audit_log"])
@pytest.mark.parametrize("variable", ["${ROOT}", "$root", "etcd-$HOST", "etcd-$(POD_NAME)", "%APPDATA%", "{{ root }}"])
def test_a_path_with_a_variable_is_used_only_if_it_exists(tmp_path, name, variable):
    keywords = {name: str(tmp_path / variable / "below")}
    with pytest.raises(ConfigError, match="not expanded"):
        resolve(keywords)
    assert path_mistake(keywords[name])
    (tmp_path / variable).mkdir()
    assert "not expanded" in resolve(keywords).doubtful[0]
    assert not path_mistake(keywords[name])


@pytest.mark.parametrize(
    "keywords",
    [
        {"backup_url": "s3://backups/${CLUSTER}/"},
        {"plugin_options": {"observer.audit": {"file": "$LOGS/audit"}}},
        {"plugin_option": ["observer.audit.file=$LOGS/audit"]},
    ],
)
def test_a_variable_in_a_url_or_an_option_gives_a_warning(keywords):
    assert "not expanded" in resolve(keywords).doubtful[0]


@pytest.mark.parametrize(
    "path",
    ["/mnt/c$/data", "caf%C3%A9", "100%", "Outer$Inner", "{a}", "an $odd name", "in $USD", "$Recycle.Bin", "a-$bc"],
)
def test_other_special_characters_are_not_variables(path):
    assert path_mistake(path) is None
