"""The commands of docs/upgrading.md that try an application's settings while it runs with the previous release."""

import shlex
import shutil

import pytest

from tests.compatibility.released.released_build import PREVIOUS_VERSION, previous_release
from tests.project.examples.quickstart import EXAMPLES
from tests.project.examples.walkthrough import Reader
from tests.system.drills.world import steps

MODULE, DJANGO = steps("docs/upgrading.md", "try")
STORE = """
import os, trimaran
store = trimaran.open_store_blocking(os.environ["STORE"], backup_url=os.environ["BACKUP_URL"])
"""
MANAGE = "from django.core.management import execute_from_command_line; execute_from_command_line()"
APPLICATION = "from store import store; import signal; print('open', flush=True); signal.pause()"


@pytest.mark.long
@pytest.mark.parametrize("command", [MODULE, DJANGO], ids=["module", "django"])
def test_command_finds_a_refused_setting_and_upgrades_nothing(command, tmp_path):
    folder = shutil.copytree(EXAMPLES / "django_quickstart", tmp_path / "work")
    (folder / "store.py").write_text(STORE)
    (folder / "manage.py").write_text(MANAGE)
    earlier = shlex.join([*previous_release(tmp_path), "python", "-c"])
    command = command.replace("./data", "../data")
    variables = {"STORE": str(tmp_path / "data"), "BACKUP_URL": "backup", "DJANGO_SETTINGS_MODULE": "settings"}
    with Reader(folder, **variables) as reader:
        reader.run(f"{earlier} 'from store import store; store.close()'")
        reader.run(f"! (export BACKUP_URL=$PWD/backup; {command})")  # the store is closed

        reader.start(f"{earlier} {shlex.quote(APPLICATION)}", "...\nopen\n")
        reader.run(command, "...\n...ConfigError: ...backup_url...\n")
        reader.run("BACKUP_URL=$PWD/backup")
        reader.run(command, "...\nthe settings work\n")
        release = "trimaran --endpoints $STORE doctor -w json | grep -o 'trimaran [0-9][0-9.]*' | sort -u"
        reader.run(release, f"trimaran {PREVIOUS_VERSION}\n")
