"""Durations, sizes and URLs are understood alike wherever they are given, or are refused with the cause."""

import pickle
from dataclasses import make_dataclass

import pytest
from click.testing import CliRunner

from trimaran import open_node_blocking
from trimaran.hooks.option_types import checked
from trimaran.node import ConfigError
from trimaran_backup.errors import ArchiveError
from trimaran_backup.urls import open_destination
from trimaran_cli import main
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_jwt.options import JwtOptions
from trimaran_settings.build import complete
from trimaran_settings.keywords import resolve, without_file
from trimaran_support.times import parse_time

Options = make_dataclass("Options", [("poll_s", float), ("size_bytes", int)])


@pytest.mark.parametrize(("text", "seconds"), [("1500ms", 1.5), ("1h 30m", 5400), ("1.5d", 129600), ("1w", 604800)])
def test_duration_means_the_same_everywhere(text, seconds):
    for name in ("backup_interval", "backup_retention", "auth_token_ttl"):
        assert complete({name: text})[name] == seconds
    assert complete({"election_timeout": text})["election_timeout"] == seconds * 1000
    assert resolve({"auto_compaction_retention": text}).config.auto_compaction_retention == seconds
    assert checked(Options, {"poll_s": text})["poll_s"] == JwtOptions(ttl=text).ttl_s == seconds
    assert parse_time(text, seconds) == 0


@pytest.mark.parametrize(("value", "cause"), [("30", "add a unit"), ("1M", "such as"), (float("nan"), "such as")])
def test_invalid_duration_is_refused(value, cause):
    with pytest.raises(ConfigError, match=cause):
        complete({"backup_retention": value})


@pytest.mark.parametrize(("text", "cause"), [("8GB", "in bytes"), ("500.000", "separators"), ("1,000", "separators")])
def test_size_that_could_be_misread_is_refused(text, cause):
    with pytest.raises(ConfigError, match=cause):
        complete({"quota_backend_bytes": text})
    with pytest.raises(ValueError, match="whole number"):
        checked(Options, {"size_bytes": text})


@pytest.mark.parametrize(
    ("name", "line", "warning"),
    [
        ("e.yml", "corrupt-check-time: 30", "means 30 nanoseconds"),
        ("t.toml", "wal-dir = 's3://bucket/x'", "wal-dir is used as a local path"),
        ("e.yml", "corrupt-check-time: 30000000000", ""),
        ("t.toml", "corrupt-check-time = 0", ""),
        ("t.toml", "backup-retention = '30d'", ""),
    ],
)
def test_doubtful_value_in_a_file_is_accepted_with_a_warning(tmp_path, name, line, warning):
    file, url = tmp_path / name, str(tmp_path / "backup")
    file.write_text(line)
    shown = CliRunner().invoke(main, ["config", "show", "--config-file", str(file), "--backup-url", url])
    assert shown.exit_code == 0, shown.output
    assert ("warning: " in shown.output, warning in shown.output) == (bool(warning), True)
    assert len(resolve({"config_file": file, "backup_url": url}).doubtful) == bool(warning)


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("t.toml", "backup-retention = 7"),
        ("t.toml", "corrupt-check-time = 7"),
        ("e.yml", "backup-retention: 7"),
        ("e.yml", "remove-dead-members-after: 7"),
        ("e.yml", "corrupt-check-time: 7.5"),
    ],
)
def test_bare_number_that_etcd_does_not_define_is_refused_in_a_file(tmp_path, name, line):
    (file := tmp_path / name).write_text(line)
    shown = CliRunner().invoke(main, ["config", "show", "--config-file", str(file)])
    assert (shown.exit_code, "add a unit" in " ".join(shown.output.split())) == (2, True)
    with pytest.raises(ConfigError, match=f"{name}:1.*add a unit"):
        resolve({"config_file": file})


def test_python_duration_needs_a_unit_unless_etcd_defines_one():
    with pytest.raises(ConfigError, match=r"corrupt_check_time.*add a unit, as in 30s"):
        open_node_blocking(storage="memory", corrupt_check_time=30)
    config = resolve({"corrupt_check_time": 0, "election_timeout": 2000, "auth_token_ttl": 60}).config
    assert (config.corrupt_check_time_s, config.election_timeout_s, config.auth_token_ttl_s) == (0, 2, 60)


def test_duration_from_a_file_reaches_the_host_of_a_shared_store(tmp_path):
    (file := tmp_path / "t.toml").write_text("corrupt-check-time = '1m'")
    keywords = pickle.loads(pickle.dumps(without_file({"config_file": file})))
    assert resolve(keywords).config.corrupt_check_time_s == 60


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ('"s3://backups/prod/"', "quote"),
        ("\u201cs3://backups/prod/\u201d", "quote"),
        ("'/var/backups'", "quote"),
        ('s3://backups/prod/"', "quote"),
        ("s3://backups/prod/ ", "space"),
        ("\ufeffs3://backups/", "invisible"),
        ("my-store://user:secret@host/", "scheme 'my-store'"),
        ("S3://backups/", "scheme 'S3'"),
        ("s3:/backups", "mistyped URL"),
        ("s3//backups", "mistyped URL"),
        ("url=s3://backups", "mistyped URL"),
        ("me@host:/backups", "mistyped URL"),
    ],
)
def test_mistyped_url_does_not_become_a_path(url, cause, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ArchiveError, match=cause):
        open_destination(url)
    for words in (["save", "--endpoints", f"unix://{tmp_path}/none"], ["restore"], ["status"]):
        done = CliRunner().invoke(main, ["snapshot", *words, url])
        assert (bool(done.exit_code), cause in done.output, "secret" in done.output) == (True, True, False), done.output
    assert [path.name for path in tmp_path.iterdir()] == [".default.trimaran.incomplete-restore"]


@pytest.mark.parametrize("path", ["s3", "s3/prod", "ann's backups", "at-10:26/x", './"s3:/backups/"/', "/mnt/a:/b"])
def test_unusual_path_is_accepted(path):
    assert path.removeprefix("./") in str(open_destination(path))


def test_quotes_around_an_address_are_named():
    with pytest.raises(ConfigError, match="remove the quotes"):
        complete({"advertise_client_urls": '"http://a:1,http://b:1"'})
    with pytest.raises(ValueError, match="remove the quotes"):
        parse_endpoint("'host'")
