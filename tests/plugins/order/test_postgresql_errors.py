"""Refusals are classified whatever the server's language, name their cause, and never show a password."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.plugins.order.server import Postgres, one_postgres, opened, pgbouncer
from tests.servers import free_port
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql import PostgresqlOptions
from trimaran_postgresql.dsn import conninfo

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def german() -> Iterator[Postgres]:
    """A server whose messages are in German, with a role for each kind of refusal."""
    if not any(Path("/usr/share/locale/de/LC_MESSAGES").glob("postgres-*.mo")):
        pytest.skip("PostgreSQL's German messages are not installed")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LANGUAGE", "de")
        with one_postgres(lc_messages="C.UTF-8") as server:
            hba = server.data / "pg_hba.conf"
            hba.write_text("host all guest all scram-sha-256\nhost all rejected all reject\n" + hba.read_text())
            server.sql("CREATE ROLE guest LOGIN PASSWORD 'right'; CREATE ROLE limited LOGIN CONNECTION LIMIT 0")
            server.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false")
            server.stop()
            server.start(lc_messages="C.UTF-8")
            yield server


@pytest.mark.parametrize(
    ("parameters", "kind", "text"),
    [
        ({"user": "guest", "password": "wrong"}, SharedLogError, "28P01: Passwort.*PGPASSWORD"),
        ({"user": "guest", "passfile": "/nonexistent"}, SharedLogError, "PGPASSWORD"),
        ({"user": "rejected"}, SharedLogError, "28000.*pg_hba.conf allows this host"),
        ({"dbname": "starting up"}, SharedLogError, "3D000.*existiert nicht: create it"),
        ({"options": "-c nonsense=1"}, SharedLogError, "42704.*nonsense"),
        ({"sslmode": "nonsense"}, SharedLogError, "sslmode.*correct the DSN"),
        ({"user": "limited"}, AwayError, "53300: zu viele.*CONNECTION LIMIT"),
        ({"dbname": "closed"}, AwayError, "55000"),
    ],
)
def test_a_refusal_is_classified_by_its_sqlstate(german: Postgres, parameters, kind, text: str) -> None:
    with pytest.raises(kind, match=text) as raised:
        opened(german.dsn(**parameters))
    assert ".c:" not in str(raised.value)


def test_a_server_that_does_not_accept_connections_yet_is_retried() -> None:
    with one_postgres() as server:
        server.stop()
        (server.data / "standby.signal").touch()
        server.launch(hot_standby="off")

        def refused() -> bool:
            with pytest.raises(AwayError) as raised:
                opened(server.dsn())
            return "57P03" in str(raised.value)

        wait_for("the server refuses", refused)


def test_a_refusal_is_permanent_unless_another_server_may_accept_later(german: Postgres, postgres: Postgres) -> None:
    postgres.sql("CREATE ROLE rejected LOGIN CONNECTION LIMIT 0")
    for other, kind in ((free_port(), SharedLogError), (postgres.port, AwayError)):
        with pytest.raises(kind, match=f"port {other} .*port {german.port} "):
            opened(german.dsn(user="rejected", host="127.0.0.1,127.0.0.1", port=f"{other},{german.port}"))


def test_a_pooler_without_a_free_client_slot_is_retried(postgres: Postgres) -> None:
    with pgbouncer(postgres, max_client_conn="0") as port, pytest.raises(AwayError, match="max_client_conn"):
        opened(postgres.dsn(port=str(port)))


def test_a_missing_unix_socket_is_retried(tmp_path: Path) -> None:
    with pytest.raises(AwayError):
        opened(f"host={tmp_path}")


def test_a_read_only_primary_is_not_called_a_standby(postgres: Postgres) -> None:
    with pytest.raises(AwayError, match="is a primary, but read-only: turn off default_transaction_read_only"):
        opened(postgres.dsn(options="-c default_transaction_read_only=on"))


def test_a_primary_that_becomes_read_only_names_the_setting() -> None:
    with one_postgres() as server, closing(opened(server.dsn())) as log:
        log.append(0, 1, 1, b"x")
        server.sql("ALTER SYSTEM SET default_transaction_read_only = on")
        server.sql("SELECT pg_reload_conf()")
        wait_for("the setting is loaded", lambda: server.sql("SHOW transaction_read_only") == [("on",)])
        with pytest.raises(AwayError, match="default_transaction_read_only"):
            log.append(1, 2, 1, b"y")


@pytest.mark.parametrize(
    ("dsn", "text"),
    [
        ("postgresql://app:Qm4t/hT0p@db/app", "%2F for /"),
        ("postgresql://app:4711/hT0p@db/app", "%2F for /"),
        ("postgresql://app:/hT0p@db", "%2F for /"),
        ("postgresql://app:Qm4t@hT0p@db/app", "as %40"),
        ("postgresql://app:Qm4t@hT0p/x@db/app", "%40 for @"),
        ("postgresql://app:Qm4t@@db/app", "as %40"),
        ("postgresql://app:4711/Qm4t?hT0p=x@db/app", "%2F for /"),
        ("postgresql://app:Qm4t%hT0p@db/app", "%25 for %"),
        ("postgresql://app:Qm4t%ffhT0p@db/app", "%25 for %"),
        ("postgresql://app:Qm4t/app", "port that is not a number"),
        ("postgresql://db/app?password=Qm4t&hT0p=x", "unknown parameter after the password"),
        ("postgresql+psycopg://app:Qm4t@db/app?sslmode=require", "use the form postgresql://"),
        ("host=db password=Qm4t hT0p", "cannot be parsed"),
        ("host=db password=Qm4t hT0p=x", "unknown parameter after the password"),
        ("dbname=postgresql://app:Qm4t@db/app", "URL as its database name"),
        ("host=app:Qm4t@db", "@ in a host name"),
        ("postgresql://app:Qm4t@db/app?sslmode=prefer&pgbouncer=true", 'parameter "pgbouncer"'),
        ("host=db pool='a b' password=Qm4t", 'parameter "pool"'),
        ("host=db password=Qm4t connect_timeout=soon", "connect_timeout .* must be an integer"),
        ("host=a,b,c port=1,2 password=Qm4t", "same length"),
    ],
)
def test_an_invalid_dsn_is_explained_without_its_password(dsn: str, text: str) -> None:
    with pytest.raises(SharedLogError, match=text) as raised:
        conninfo(dsn)
    shown = "".join(traceback.format_exception(raised.value)) + repr(PostgresqlOptions(dsn))
    assert not [part for part in ("Qm4t", "hT0p", "4711") if part in shown]


@pytest.mark.parametrize(
    ("dsn", "part"),
    [
        ("postgresql://app:a%2Fb%40c@db:5432/app", "password=a/b@c"),
        ("postgresql://app:a?b#c:d@db/app", "password=a?b#c:d"),
        ("postgresql://db:5432/app?user=app@server", "user=app@server"),
        ("postgresql://app:x@db?application_name=a@b", "application_name=a@b"),
        ("postgresql://app:x@db/app?sslrootcert=/a@b/c", "sslrootcert=/a@b/c"),
        ("postgresql://app@[::1]:5432,db/app", "port=5432,"),
        ("postgresql:///app?host=/run/a@b", "host=/run/a@b"),
        ("host=@abstract password='a b@c/d' dbname=a@b", "dbname=a@b"),
    ],
)
def test_a_valid_dsn_with_unusual_characters_is_accepted(dsn: str, part: str) -> None:
    assert part in conninfo(dsn).split()
