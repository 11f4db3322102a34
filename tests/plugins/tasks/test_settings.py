"""The settings of continuous backup select and configure its task."""

from datetime import timedelta

import pytest

from trimaran import ConfigError
from trimaran.hooks.loader import Plugins
from trimaran_settings.keywords import resolve
from trimaran_settings.selection import check_options

TABLE = {"tasks.backup": {"url": "archive"}}


def test_backup_settings_become_the_options_of_the_task():
    config = resolve(
        {
            "tasks": "feed",
            "backup_url": "s3://bucket/prefix/",
            "backup_interval": "5s",
            "backup_retention": "1d12h",
            "backup_snapshot_interval": timedelta(hours=1),
            "backup_key_file": "key",
        }
    ).config
    assert config.tasks == ("feed", "backup")
    assert config.plugin_options["tasks.backup"] == {
        "url": "s3://bucket/prefix/",
        "interval_s": 5,
        "retention_s": 129_600,
        "snapshot_interval_s": 3600,
        "key_file": "key",
    }


@pytest.mark.parametrize("name", ["interval", "retention", "snapshot_interval", "key_file"])
def test_backup_setting_without_a_url_is_an_error(name):
    with pytest.raises(ConfigError, match=f"--backup-{name.replace('_', '-')} needs --backup-url"):
        resolve({f"backup_{name}": "10s"})
    assert resolve({f"backup_{name}": "10s", "tasks": "backup", "plugin_options": TABLE}).config.tasks == ("backup",)


def test_options_of_a_backup_that_is_not_enabled_are_an_error():
    with pytest.raises(ConfigError, match="not selected by --tasks"):
        check_options(resolve({"plugin_options": TABLE}).config, Plugins())


@pytest.mark.parametrize("text", ["d", "7dd", "7d1", "-1d"])
def test_invalid_number_of_days_is_refused(text):
    with pytest.raises(ConfigError, match="not a valid duration"):
        resolve({"backup_url": "archive", "backup_retention": text})
