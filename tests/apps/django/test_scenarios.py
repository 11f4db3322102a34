"""Runs each function of scenarios/ in a Django project of its own, with a real store, on SQLite and on PostgreSQL."""

import ast
import importlib.util
import json
import shutil
import subprocess
import sys
from pathlib import Path
from uuid import uuid4

import pytest

from tests.servers import child_environment

pytestmark = [pytest.mark.long, pytest.mark.lowest]

SCENARIOS = Path(__file__).with_name("scenarios")


def scenarios():
    for path in sorted(SCENARIOS.glob("of_*.py")):
        functions = [node.name for node in ast.parse(path.read_text()).body if isinstance(node, ast.FunctionDef)]
        for name in (each for each in functions if each.startswith("check_")):
            # SQLite lets only one transaction write, so those that need two at a time say so in their names.
            for database in ["postgresql"] if name.endswith("_on_postgresql") else ["sqlite", "postgresql"]:
                yield pytest.param(path.stem, name, database, id=f"{path.stem}-{name}-{database}")


@pytest.fixture(scope="module")
def postgres():
    if importlib.util.find_spec("psycopg") is None:
        pytest.skip("needs psycopg, which has no build for a free-threaded Python")
    from tests.plugins.order.server import USER, one_postgres

    with one_postgres() as server:
        yield server, {"HOST": "127.0.0.1", "PORT": server.port, "USER": USER}


@pytest.mark.parametrize(("module", "name", "database"), list(scenarios()))
def test_scenario(request, tmp_path, module, name, database):
    given = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": {"timeout": 60}}
    if database == "postgresql":
        server, address = request.getfixturevalue("postgres")
        given = {"ENGINE": "django.db.backends.postgresql", "NAME": f"d{uuid4().hex}", **address}
        server.sql(f"CREATE DATABASE {given['NAME']}")
    shutil.copytree(SCENARIOS, tmp_path, dirs_exist_ok=True)
    variables = child_environment() | {"DJANGO_SETTINGS_MODULE": "settings", "DATABASE": json.dumps(given)}
    program = f"import django; django.setup(); import rig, {module}; rig.prepare(); {module}.{name}()"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stderr
