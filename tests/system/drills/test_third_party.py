"""docs/plugins/running.md, followed with a backend on PostgreSQL, a transport and an authorizer, each in one file."""

import json
import shlex
import shutil
from contextlib import ExitStack

import psycopg
import pytest

import trimaran
from tests.apps.cli.composed import DOCTOR, HEALTHY, as_root, files, read_until, shell, started
from tests.build import REPOSITORY
from tests.lib.settings.sources import documented, write
from tests.plugins.order.server import one_postgres
from tests.servers import free_ports
from tests.system.cluster.harness import wait_for
from tests.system.drills.world import steps

pytestmark = [pytest.mark.long, pytest.mark.cluster, pytest.mark.timeout(600)]
PAGE = "docs/plugins/running.md"
DSN, PASSWORD = "postgresql://app@db.example/app", "Zq81x"


def require_password(server):
    with psycopg.connect(server.dsn(), autocommit=True) as database:
        database.execute(f"CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'")
        database.execute("CREATE DATABASE app OWNER app")
        rules = server.data / "pg_hba.conf"
        rules.write_text(f"host all app 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
        database.execute("SELECT pg_reload_conf()")
    return f"postgresql://app@127.0.0.1:{server.port}/app"


def schemas(server):
    with psycopg.connect(server.dsn(dbname="app")) as database:
        return database.execute("SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pgstate%'").fetchone()[0]


def test_third_party_composition_is_operated_by_the_manual(tmp_path):
    shutil.copy(REPOSITORY / "docs/examples/postgres_storage/pgstate.py", tmp_path)
    write(tmp_path / "lan.py", documented("transport.md"))
    write(tmp_path / "teams.py", documented("authorizer.md"))
    write(tmp_path / "db-password", f"{PASSWORD}\n")
    prod, port, runners = tmp_path / "prod", free_ports(8), {}

    def follow(drill, old="", new=""):
        return "".join(shell(tmp_path, block.replace(DSN, dsn).replace(old, new)) for block in steps(PAGE, drill))

    def start(*names):
        runners.update({name: stack.enter_context(started(prod / name)) for name in names})
        for name in names:
            read_until(runners[name])

    def stop(*names):
        for name in names:
            runners[name].terminate()
            runners[name].wait()

    def value_on(number):
        return as_root(prod, f"ETCDCTL_ENDPOINTS=https://127.0.0.1:{port + 2 * number - 2} trimaran get k")

    def doctor():
        wait_for("a healthy cluster", lambda: as_root(prod, f"{DOCTOR} || true").startswith(HEALTHY))
        return as_root(prod, DOCTOR)

    with one_postgres() as server, ExitStack() as stack:
        dsn = require_password(server)
        follow("init", "init prod", f"init prod --port {port}")
        start("m1", "m2", "m3")
        as_root(prod, "trimaran put k one")
        assert {"storage.pgstate", "transport.lan", "authorizer.teams"} <= set(doctor().split())
        assert schemas(server) == 3

        stop("m3")
        shutil.rmtree(prod / "m3/data")
        start("m3")
        assert (value_on(3), schemas(server)) == ("k\none\n", 4)

        write(tmp_path / "teams.py", documented("authorizer.md") + "# the next version\n")
        for name in runners:
            follow("upgrade", "prod/m1", f"prod/{name}")
            stop(name)
            start(name)
            assert ("Note: the members run different versions of authorizer.teams" in doctor()) == (name != "m3")

        stop("m3")
        original = (prod / "m3/member.toml").read_text()
        write(prod / "m3/member.toml", f'audit-log = "audit.log"\n{original}')
        start("m3")
        findings = json.loads(as_root(prod, f"{DOCTOR} -w json || true"))["findings"]
        assert "the members differ in --observers" in [each["summary"] for each in findings]
        write(prod / "m3/member.toml", original)

        as_root(prod, "trimaran put k two")
        stop(*runners)
        follow("restore")
        start("m2", "m3")
        assert (value_on(2), schemas(server)) == ("k\ntwo\n", 7)
        with trimaran.open_store_blocking(prod / "m1/member.toml", open_timeout_s=120) as store:
            assert store.get("k").value == b"two"
            shell(tmp_path, "trimaran cluster add-member prod m4")
            start("m4")
            assert value_on(4) == "k\ntwo\n"
        assert PASSWORD.encode() not in b"".join(files(prod).values())

        shell(tmp_path, f"python -c {shlex.quote(documented('running.md').replace(DSN, dsn))}")
        assert schemas(server) == 9
