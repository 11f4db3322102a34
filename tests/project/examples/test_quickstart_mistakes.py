"""A step or a flag that is skipped in an ending of docs/growing.md is reported, and loses nothing."""

import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.project.examples.moving import empty_database, site, to_cluster, variables_of
from tests.project.examples.quickstart import MEMBER_FILE, ON_CLUSTER, ON_POSTGRESQL, PAGE, TO_POSTGRESQL
from tests.servers import REPOSITORY

pytestmark = pytest.mark.long

#: Opens the store as the shops do, and keeps it open until its input ends.
WORKER = """
import os, sys, trimaran

with trimaran.open_store_blocking(os.getenv("STORE", "data"), backup_url=os.getenv("BACKUP_URL")) as store:
    print("orders:", store.get_prefix("orders/").count, flush=True)
    sys.stdin.read()
"""
START = 'exec python -c "$WORKER"'
HAS_ORDER = "orders: 1\n"
POSTGRESQL, CLUSTER = variables_of(ON_POSTGRESQL), variables_of(ON_CLUSTER)
[SAVE, RESTORE] = (line.strip(" &") for line in TO_POSTGRESQL.splitlines()[1:3])


@pytest.fixture(scope="module")
def stopped_shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("shop")
    with trimaran.open_store_blocking(folder / "data", backup_url=str(folder / "backup")) as store:
        store.put("orders/tea", b"")
    return folder


@pytest.fixture
def shop(stopped_shop, postgres):
    with site(stopped_shop, WORKER=WORKER, DATABASE_URL=empty_database(postgres)) as shop:
        yield shop


def explained(message):
    assert f"`{message}`" in PAGE
    return message


def check_move_to_postgresql(shop):
    shop.run(TO_POSTGRESQL)
    assert shop.run(START, **POSTGRESQL) == HAS_ORDER, "and there is no warning"


def test_both_pages_show_the_same_file():
    assert MEMBER_FILE in (REPOSITORY / "docs/postgresql.md").read_text()


def test_restore_without_a_flag_or_the_variable_is_refused_and_can_be_repeated(shop):
    shop.run(SAVE)
    assert "pass --order postgresql" in shop.run(RESTORE.replace("--order postgresql", ""), fails=True)
    assert "dsn is missing" in shop.run(RESTORE.replace("--config-file member.toml", ""), fails=True)
    for command in (RESTORE, START):
        assert "DATABASE_URL is not set" in shop.run(f"unset DATABASE_URL; {command}", fails=True, **POSTGRESQL)
    assert not (shop.folder / "default.trimaran").exists()
    check_move_to_postgresql(shop)


def test_worker_before_the_restore_warns_and_its_store_is_not_overwritten(shop):
    assert explained("started_empty") in shop.run(START, STORE="member.toml")
    assert explained("a cluster already exists there") in shop.run(TO_POSTGRESQL, fails=True)
    (shop.folder / "member.toml").write_text(MEMBER_FILE + explained('schema = "shop"'))
    check_move_to_postgresql(shop)


def test_worker_warns_after_a_restore_without_both_flags(shop):
    assert "restored default.trimaran" in shop.run(f"{SAVE} && {RESTORE.partition(' --')[0]}")
    assert "started_empty" in shop.run(START, **POSTGRESQL)


def test_worker_refuses_to_start_after_a_restore_without_a_snapshot(shop):
    assert "does not exist" in shop.run(RESTORE, fails=True)
    assert "a restore into the shared log has not finished" in shop.run(START, fails=True, STORE="member.toml")
    check_move_to_postgresql(shop)


def test_old_data_dir_is_reported_and_keeps_its_data(shop):
    (shop.folder / "member.toml").write_text(MEMBER_FILE.replace("/member", "/data"))
    shop.run(f"{SAVE} && {RESTORE}")
    state = (shop.folder / "data/state.db").read_bytes()
    output = shop.run(START, **POSTGRESQL)
    assert explained("data_dir_unused") in output
    assert HAS_ORDER in output
    assert (shop.folder / "data/state.db").read_bytes() == state
    shop.run(TO_POSTGRESQL.splitlines()[-1])
    assert explained("is a file, not a directory") in shop.run(START, fails=True, **POSTGRESQL)


def test_old_backup_url_is_reported_and_keeps_its_files(shop):
    files = {path: path.read_bytes() for path in (shop.folder / "backup").glob("*/*")}
    assert files
    shop.run(TO_POSTGRESQL)
    with shop.started(f"{START} > worker.log 2>&1", **POSTGRESQL | {"BACKUP_URL": "backup"}) as worker:
        log = shop.folder / "worker.log"
        until(lambda: log.exists() and explained("backup_not_current") in log.read_text())
        worker.communicate()
    assert {path: path.read_bytes() for path in files} == files


def test_store_that_is_still_open_is_not_moved(shop):
    with shop.started(START, BACKUP_URL="backup") as worker:
        assert HAS_ORDER in worker.stdout
        for commands in (TO_POSTGRESQL, to_cluster()):
            assert "data is in use" in shop.run(commands, fails=True)
        worker.communicate()
    assert not any((shop.folder / name).exists() for name in ("shop.db", "prod", "data-old"))


@pytest.mark.parametrize("store", [POSTGRESQL["STORE"], CLUSTER["STORE"]])
def test_restore_of_a_directory_is_refused_for_the_location_after_a_move(shop, store):
    shop.run("mv member.toml member.toml-old")
    assert "not a directory" in shop.run(f"trimaran snapshot restore backup --data-dir {store}", fails=True)
    assert not any((shop.folder / name).exists() for name in ("member.toml", "profile:"))


def test_repeated_steps_and_the_old_location_are_refused_after_the_move(shop):
    shop.run(TO_POSTGRESQL)
    assert "'data' is a file" in shop.run(TO_POSTGRESQL, fails=True)
    assert "not a directory" in shop.run(SAVE, fails=True)
    assert "a cluster already exists there" in shop.run(RESTORE, fails=True)
    assert "data is not valid TOML" in shop.run(START, fails=True)
    assert shop.run(START, **POSTGRESQL) == HAS_ORDER


@pytest.mark.cluster
def test_mistakes_in_the_move_to_a_cluster_are_reported(shop):
    _, init, add_user, retire = (line.strip(" &") for line in to_cluster().splitlines())
    shop.run(f"{init} && {retire}")
    assert "prod is not empty" in shop.run(init.replace("./data", "./data-old"), fails=True)
    assert explained("cannot read the client profile") in shop.run(START, fails=True, **CLUSTER)
    without_scheme = CLUSTER["STORE"].removeprefix("profile://")
    shop.run(add_user.replace("--prefix ''", ""))
    with shop.cluster():
        assert explained("permission denied") in shop.run(START, fails=True, **CLUSTER)
        shop.run(add_user)
        refusal = shop.run(START, fails=True, BACKUP_URL="backup", **CLUSTER)
        assert explained("backup_url cannot apply to a remote cluster") in refusal
        assert explained("it is a client profile") in shop.run(START, fails=True, STORE=without_scheme)
        until(lambda: HAS_ORDER in shop.run(f"({START}) || true", **CLUSTER))  # members load a policy within seconds
