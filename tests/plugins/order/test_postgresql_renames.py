"""A schema that was renamed, copied or moved serves its own data, and a running member never uses another cluster's."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext

import psycopg
import pytest

from tests.plugins.order.old_schemas import create_old_schema
from tests.plugins.order.server import opened, pgbouncer, postgres_programs
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import Position, SharedLogError

pytestmark = pytest.mark.long

SWAP = "ALTER SCHEMA a RENAME TO c; ALTER SCHEMA b RENAME TO a; ALTER SCHEMA c RENAME TO b"


@pytest.fixture(autouse=True)
def without_schemas(postgres):
    postgres.sql("DROP SCHEMA IF EXISTS a, b, trimaran CASCADE")


def append(dsn, name, data):
    """Returns the data of all batches."""
    with closing(opened(dsn, name)) as log:
        log.append(0, log.read(0).last + 100, 1, data)
        return [batch.data for batch in log.read(0).batches]


def definitions(postgres, name):
    query = rf"""SELECT regexp_replace(pg_get_functiondef(oid), '\d{{9,}}', 'ID', 'g') FROM pg_proc
        WHERE pronamespace = '{name}'::regnamespace ORDER BY proname"""
    return postgres.sql(query)


@pytest.mark.parametrize("number", [3, 4])
def test_renamed_schema_of_an_earlier_release_keeps_its_own_data(postgres, number):
    create_old_schema(postgres, "a", number)
    postgres.sql("SELECT a.append(0, 7, 1, 'kept', ''); ALTER SCHEMA a RENAME TO b")
    append(postgres.dsn(), "a", b"fresh")
    assert append(postgres.dsn(), "b", b"1") == [b"kept", b"1"]
    assert append(postgres.dsn(), "a", b"2") == [b"fresh", b"2"]
    assert '"a".' not in str(definitions(postgres, "b"))


@pytest.mark.parametrize("encoding", ["UTF8", "SQL_ASCII"])
def test_names_that_need_quotes_can_be_renamed(postgres, encoding):
    postgres.sql(f"CREATE DATABASE \"{encoding}\" ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0")
    dsn, odd = postgres.dsn(dbname=encoding), r"""It's {a} "b".head\1"""
    quoted = psycopg.sql.Identifier(odd).as_string()
    append(dsn, "a", b"1")
    postgres.sql(f"ALTER SCHEMA a RENAME TO {quoted}", dbname=encoding)
    append(dsn, odd, b"2")
    postgres.sql(f"ALTER SCHEMA {quoted} RENAME TO b", dbname=encoding)
    assert append(dsn, "b", b"3") == [b"1", b"2", b"3"]


def test_functions_of_other_applications_are_left_alone(postgres):
    append(postgres.dsn(), "a", b"")
    postgres.sql("""CREATE FUNCTION a.theirs() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM "a".members'""")
    postgres.sql("ALTER SCHEMA a RENAME TO b")
    append(postgres.dsn(), "b", b"")
    assert str(definitions(postgres, "b")).count('"a".') == 1


def test_dump_restored_under_another_name_is_like_a_new_schema(postgres):
    append(postgres.dsn(), "b", b"")
    wanted = definitions(postgres, "b")
    postgres.sql("DROP SCHEMA b CASCADE")
    append(postgres.dsn(), "trimaran", b"both")
    dump = subprocess.check_output([postgres_programs() / "pg_dump", "-n", "trimaran", postgres.dsn()])
    restore = [postgres_programs() / "psql", "-1", "-v", "ON_ERROR_STOP=1", "-f", "-", postgres.dsn()]
    subprocess.run(restore, input=dump.replace(b"trimaran", b"b"), check=True, capture_output=True)
    assert append(postgres.dsn(), "b", b"copy") == [b"both", b"copy"]
    assert append(postgres.dsn(), "trimaran", b"original") == [b"both", b"original"]
    assert definitions(postgres, "b") == wanted


@pytest.mark.parametrize("pooled", [False, True])
@pytest.mark.parametrize("change", [SWAP, "DROP SCHEMA b CASCADE; ALTER SCHEMA a RENAME TO b"], ids=["swap", "rename"])
def test_every_call_of_a_running_member_fails_with_the_remedy(postgres, change, pooled):
    append(postgres.dsn(), "b", b"theirs")
    pooler = pgbouncer(postgres, pool_mode="transaction") if pooled else nullcontext(postgres.port)
    with pooler as port, closing(opened(postgres.dsn(port=str(port)), "a")) as log:
        calls = [
            lambda: log.append(0, 1, 1, b"ours"),
            lambda: log.read(0),
            lambda: log.attend(1),
            lambda: log.post([(2, b"letter")]),
            lambda: log._new_messages(1),
            lambda: log.save(Position(0, 0, 0), iter([b"state"])),
            lambda: log.load(len),
            lambda: log.trim(0),
            lambda: log.leave(1),
        ]
        log.wait(1, 0)
        for call in calls:
            call()
        postgres.sql(change)
        for _ in ("before another cluster has started under the name", "after that"):
            for call in calls:
                with pytest.raises(SharedLogError, match="restart the member with the option schema"):
                    call()
            assert b"ours" not in append(postgres.dsn(), "a", b"theirs")
    assert append(postgres.dsn(), "b", b"again") == [b"ours", b"again"]


def test_append_that_overlaps_a_swap_writes_nothing(postgres):
    append(postgres.dsn(), "b", b"theirs")
    with closing(opened(postgres.dsn(), "a")) as log, ThreadPoolExecutor() as threads:
        with psycopg.connect(postgres.dsn()) as admin:
            admin.execute(f"SELECT pg_advisory_xact_lock({log.cluster_id}); {SWAP}")
            appending = threads.submit(log.append, 0, 1, 1, b"ours")
            wait_for("the append waits", lambda: admin.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
        with pytest.raises(SharedLogError, match="renamed or replaced"):
            appending.result()
    assert postgres.sql("SELECT data FROM a.batches UNION ALL SELECT data FROM b.batches") == [(b"theirs",)]


def test_only_the_first_member_after_a_rename_must_own_the_schema(postgres):
    append(postgres.dsn(), "a", b"")
    postgres.sql(
        "CREATE ROLE guest LOGIN; GRANT USAGE ON SCHEMA a TO guest; GRANT ALL ON ALL TABLES IN SCHEMA a TO guest"
    )
    postgres.sql("ALTER SCHEMA a RENAME TO b")
    with pytest.raises(SharedLogError, match="start one member with the role that owns"):
        opened(postgres.dsn(user="guest"), "b")
    append(postgres.dsn(), "b", b"")
    with closing(opened(postgres.dsn(user="guest"), "b")) as log:
        log.post([(1, b"letter")])
    assert postgres.sql("SELECT data FROM b.letters") == [(b"letter",)]


@pytest.mark.parametrize("oldest", [1, 40, 50])
def test_letters_arrive_although_their_sequence_is_behind(postgres, oldest):
    """Logical replication copies rows, but no sequences."""
    with closing(opened(postgres.dsn(), "a")) as log:
        postgres.sql(f"INSERT INTO a.letters OVERRIDING SYSTEM VALUE SELECT generate_series({oldest}, 50), 9, ''")
        log.wait(1, 0)
        log.post([(1, b"renew")])
        assert wait_for("the letter arrives", lambda: log.wait(1, 0.1)) == [b"renew"]
