"""A member is a good guest: its logins, its polls, libpq's variables, and the servers on which it creates a store."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from threading import Event

import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.plugins.order.server import dsn_of, opened, pgbouncer, postgres_pair
from trimaran.hooks.order import AwayError, SharedLogError, SharedLogOptions
from trimaran_postgresql import log as log_module
from trimaran_postgresql import servers as servers_module
from trimaran_postgresql.dsn import conninfo
from trimaran_postgresql.errors import UnreachableError, refusal
from trimaran_postgresql.log import PostgresqlOptions, open_log
from trimaran_postgresql.logins import Logins
from trimaran_postgresql.servers import Servers
from trimaran_testing.recording import KeptLog


class Member:
    """Its five connections try to log in twice a second."""

    def __init__(self):
        self.now, self.tried = 0.0, []
        self.logins = Logins(lambda: self.now)

    def run(self, seconds, error, address="a"):
        for _ in range(2 * seconds):
            for _ in range(5):
                with suppress(AwayError, SharedLogError), self.logins.attempt(address):
                    self.tried.append(self.now)
                    if error:
                        raise error
            self.now += 0.5


def test_pauses_after_a_refused_login_double_up_to_a_limit_and_start_again_after_a_success():
    member = Member()
    member.run(100, SharedLogError("wrong password"))
    assert member.tried == [0, 1, 3, 7, 15, 31, 61, 91]
    with pytest.raises(SharedLogError, match="wrong password"), member.logins.attempt("a"):
        pytest.fail("it has logged in during a pause")
    member.run(22, None)
    member.tried.clear()
    member.run(4, SharedLogError("wrong password"))
    assert member.tried == [122, 123, 125]


@pytest.mark.parametrize(
    ("text", "states"),
    [
        ("wrong password", ["28P01"]),
        ("wrong password, with and without TLS", ["28P01", "28P01"]),
        ("wrong password, and no entry without TLS", ["28P01", "28000"]),
        ("SASL authentication failed", ["08P01"]),
        ("password authentication failed", ["08P01", "08P01"]),
    ],
)
def test_fewer_than_ten_logins_fail_in_any_150_seconds(text, states):
    member = Member()
    member.run(900, refusal(text, states))
    assert max(sum(began <= each <= began + 150 for each in member.tried) for began in member.tried) * len(states) < 10
    assert member.tried[-1] >= 860


def test_only_a_success_ends_the_pauses():
    member = Member()
    member.run(2, refusal("wrong password", ["28P01"]))
    member.run(12, refusal("blocked", ["XX000"]))
    assert member.tried == [0, 1, 3, 7]
    member.run(2, UnreachableError("down"))
    member.tried.clear()
    member.run(20, refusal("wrong password", ["28P01"]))
    assert member.tried == [16, 32]


@pytest.mark.parametrize("error", [SharedLogError("wrong password"), UnreachableError("timeout")])
def test_connection_that_waits_for_a_failing_login_gets_its_error(error):
    logins, is_waiting = Logins(), Event()

    def log_in():
        with logins.attempt("a", is_waiting.set):
            pytest.fail("it has logged in too")

    with ThreadPoolExecutor() as threads:
        with suppress(type(error)), logins.attempt("a"):
            second = threads.submit(log_in)
            assert is_waiting.wait(60)
            raise error
        with pytest.raises(type(error), match=str(error)):
            second.result()


def test_waiting_for_a_login_can_be_cancelled():
    logins = Logins()
    with logins.attempt("a"), pytest.raises(AwayError, match="closed"), logins.attempt("a", lambda: True):
        pytest.fail("two connections have logged in at once")


@pytest.mark.long
def test_starting_member_pauses_after_a_poolers_wrong_password(postgres, monkeypatch):
    dials, dial = [], servers_module.dial
    monkeypatch.setattr(servers_module, "dial", lambda *args: dials.append(args) or dial(*args))
    monkeypatch.setattr(servers_module, "Logins", lambda: Logins(lambda: 0.0))
    (users := postgres.folder / "users.txt").write_text('"guest" "right"\n')
    users.chmod(0o644)
    with pgbouncer(postgres, auth_type="scram-sha-256", auth_file=str(users)) as port:
        for _ in range(3):
            with pytest.raises(AwayError, match="authentication failed"):
                opened(f"host=127.0.0.1 port={port} dbname=postgres user=guest password=wrong")
    assert len(dials) == 1


def test_neither_an_outage_nor_another_address_is_paused():
    member = Member()
    member.run(1, SharedLogError("wrong password"), address="standby")
    member.run(1, AwayError("starting up"))
    assert len(member.tried) == 1 + 10


def test_variables_override_the_defaults_but_not_the_dsn(monkeypatch):
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "30")
    monkeypatch.setenv("PGAPPNAME", "shop")
    given = conninfo_to_dict(conninfo("host=db application_name=own"))
    assert (given["connect_timeout"], given["application_name"]) == ("30", "own")
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "")
    assert conninfo_to_dict(conninfo("host=db"))["connect_timeout"] == "5"
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "soon")
    with pytest.raises(SharedLogError, match="connect_timeout"):
        conninfo("host=db")


@pytest.mark.parametrize(
    ("dsn", "variable", "are_several"),
    [("host=localhost", "a,b", False), ("dbname=app", "a,b", True), ("postgresql://a,b/app", "", True)],
)
def test_servers_are_counted_by_name(monkeypatch, dsn, variable, are_several):
    monkeypatch.setenv("PGHOST", variable)
    assert Servers(conninfo(dsn)).are_several({}) is are_several


@pytest.mark.long
def test_store_is_not_created_on_an_asynchronous_pair_but_an_existing_one_opens(tmp_path, monkeypatch):
    def start(dsn, schema, **more):
        open_log(SharedLogOptions(KeptLog(), PostgresqlOptions(dsn, schema, **more))).close()

    with postgres_pair(synchronous=False) as (primary, standby):
        both = dsn_of(standby, primary)
        with pytest.raises(SharedLogError, match=r"not synchronous.*allow_async_replication"):
            start(both, "refused")
        lines = [f"{name}={value}" for name, value in conninfo_to_dict(both).items()]
        (tmp_path / "services").write_text("\n".join(["[pair]", *lines, ""]))
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        with pytest.raises(SharedLogError, match="not synchronous"):
            start("service=pair", "refused")
        assert not primary.sql("SELECT FROM pg_namespace WHERE nspname = 'refused'")
        start(both, "accepted", allow_async_replication=True)
        start(primary.dsn(), "single")
        for schema in ("accepted", "single"):
            start(both, schema)


@pytest.mark.long
def test_polls_behind_a_pooler_slow_down_until_there_is_an_entry_or_a_message(postgres, monkeypatch):
    class Pauses(Event):
        def wait(self, timeout=None):
            self.last_s = timeout

    def pause_s():
        log.wait(1, 0.5)
        return log._activated.last_s

    now = [0.0]
    monkeypatch.setattr(log_module, "monotonic", lambda: now[0])
    with (
        pgbouncer(postgres, pool_mode="transaction") as port,
        closing(opened(postgres.dsn(port=str(port)), "idle")) as log,
        closing(opened(postgres.dsn(), "idle")) as other,
    ):
        log._activated = Pauses()
        for act in (
            lambda: (other.append(0, 1, 1, b"x"), log.read(0)),
            lambda: (other.post([(1, b"renew")]), log.wait(1, 0.5)),
            lambda: log.post([(2, b"renew")]),
        ):
            now[0] += 11
            log.read(0)
            assert pause_s() == 0.4
            act()
            assert pause_s() == 0.05


@pytest.mark.long
def test_clock_is_the_databases(postgres):
    def now():
        return float(postgres.sql("SELECT extract(epoch FROM clock_timestamp())")[0][0])

    with closing(opened(postgres.dsn(), "clock")) as log:
        assert now() <= log.clock() <= now()
