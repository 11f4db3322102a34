"""`trimaran ls`, `export` and `import`, against etcd and trimaran."""

import json
import os
import signal
from unittest.mock import Mock

import pytest
import trio

from tests import servers
from tests.apps.cli.ctl import trimaran
from trimaran import Delete, Put, connect_blocking
from trimaran_cli.ctl import export_format, importing
from trimaran_client.undo.writer import ImportWriter, Writer

MANY = {f"k/{n:02}": "v" for n in range(40)}


@pytest.fixture(scope="module", params=[servers.ETCD, "trimaran"])
def server(request, tmp_path_factory):
    describe = servers.etcd if request.param == "etcd" else servers.trimaran
    flags = ("--max-txn-ops", "10", "--max-request-bytes", "100000", "--bcrypt-cost", "4")
    with servers.running(describe(tmp_path_factory.mktemp("server"), *flags)) as started:
        yield started


@pytest.fixture(autouse=True)
def client(server):
    with connect_blocking([server.url]) as connected:
        assert trimaran(server, "del", "", "--prefix").code == 0
        yield connected


def contents(client):
    return {kv.key: kv.value for kv in client.get_prefix("")}


def file_of(pairs):
    return json.dumps({"format": export_format.FORMAT, "kvs": [{"key": key, "value": value} for key, value in pairs]})


def load(server, keys, *flags):
    return trimaran(server, "import", "-", "--yes", *flags, stdin=file_of(keys.items()))


def after_first_page(monkeypatch, action):
    head = export_format.head
    monkeypatch.setattr(export_format, "head", lambda revision: (action(), head(revision))[1])


@pytest.mark.posix
def test_ls_lists_one_level_and_quotes_unprintable_names(server, client):
    load(server, MANY | {"k": "", "k0": "", "\x1b[2J": ""})
    revision = client.put(b"\xff/a", b"").revision
    assert trimaran(server, "ls").out.split() == [r'"\x1b[2J"', "k", "k/", "k0", r'"\xff/"']
    assert trimaran(server, "ls", "k/").out.split() == list(MANY)
    assert json.loads(trimaran(server, "ls", "\udcff", "-w", "json").out) == {"key_base64": "/y8=", "folder": True}
    assert trimaran(server, "ls", "\udcff", "--rev", str(revision - 1)) == (0, "", "")


def test_tilde_is_the_home_directory(server, client, tmp_path, monkeypatch):
    monkeypatch.setenv("USERPROFILE" if os.name == "nt" else "HOME", str(tmp_path))
    client.put("k", b"v")
    assert trimaran(server, "export", "", "~/keys.json").code == 0
    assert (tmp_path / "keys.json").exists()
    client.delete("k")
    assert trimaran(server, "import", "~/keys.json", "--yes").code == 0
    assert contents(client) == {b"k": b"v"}


def test_binary_keys_survive_and_a_repeated_import_writes_nothing(server, client, tmp_path):
    load(server, MANY)
    client.put(b"\0", b"")
    client.put(b"\xff\xff", bytes(range(256)))
    before, file = contents(client), tmp_path / "keys.json"
    assert "Exported 42 keys" in trimaran(server, "export", "", str(file)).err
    assert file.stat().st_mode & 0o777 == 0o600 or os.name == "nt"
    assert trimaran(server, "export", "").out.encode() == file.read_bytes()
    for content in (file.read_bytes(), trimaran(server, "get", "", "--prefix", "-w", "json").out):
        trimaran(server, "del", "", "--prefix")
        assert trimaran(server, "import", "-", "-y", stdin=content).code == 0
        assert contents(client) == before
    assert trimaran(server, "import", str(file)) == (0, "Nothing to change; the file has 42 keys.\n", "")


def test_an_export_ignores_concurrent_writes(server, client, monkeypatch):
    load(server, MANY)
    after_first_page(monkeypatch, lambda: client.delete("k/39"))
    assert len(json.loads(trimaran(server, "export", "k/").out)["kvs"]) == 40


@pytest.mark.parametrize(("cause", "code"), [("compaction", 1), ("signal", 143)])
def test_a_failed_export_keeps_the_old_file_and_cannot_be_imported(server, client, tmp_path, monkeypatch, cause, code):
    load(server, MANY)
    file = tmp_path / "keys.json"
    file.write_text("good")
    if cause == "signal":
        after_first_page(monkeypatch, lambda: signal.raise_signal(signal.SIGTERM))
    else:
        after_first_page(monkeypatch, lambda: client.compact(client.put("other", b"").revision))
    assert trimaran(server, "export", "k/", str(file)).code == code
    assert [each.read_text() for each in tmp_path.iterdir()] == ["good"]
    assert trimaran(server, "import", "-", "-y", stdin=trimaran(server, "export", "k/").out).code == 3


def test_an_invalid_or_unconfirmed_import_changes_nothing(server, client):
    pairs = [(str(n), "v") for n in range(1100)]
    for content, message in ((file_of(pairs)[:-1], "truncated"), (file_of([*pairs, ("0", "")]), "duplicate key 0")):
        done = trimaran(server, "import", "-", "-y", stdin=content)
        assert (done.code, message in done.err) == (3, True)
    assert "add --yes" in trimaran(server, "import", "-", stdin=file_of(MANY.items())).err
    assert load(server, MANY, "--dry-run").out.count("  create  ") == 40
    assert not contents(client)


def test_an_import_leaves_other_keys_and_newer_writes(server, client, monkeypatch):
    load(server, {"b": "old", "a": "old"})
    load(server, {"c": "new", "a": "new"}, "--missing-only")
    assert contents(client) == {b"a": b"old", b"b": b"old", b"c": b"new"}
    monkeypatch.setattr(importing, "confirm", lambda _: trio.to_thread.run_sync(client.put, "c", b"theirs"))
    done = load(server, {"c": "ours", "a": "ours"}, "--yes=false")
    assert (done.code, "Skipped c: it changed" in done.out) == (1, True)
    assert contents(client) == {b"a": b"ours", b"b": b"old", b"c": b"theirs"}


def test_repeating_an_interrupted_import_finishes_it(server, monkeypatch):
    class Interrupted(Writer):
        async def write(self, steps):
            await super().write(steps[:5])
            signal.raise_signal(signal.SIGTERM)
            await trio.sleep_forever()

    with monkeypatch.context() as patch:
        patch.setattr(importing, "ImportWriter", Interrupted)
        done = load(server, MANY)
    assert (done.code, "Imported 5 of 40 keys" in done.out) == (5, True)
    assert "Imported 35 keys" in load(server, MANY).out


def test_leased_keys_are_imported_only_on_request(server, client):
    trimaran(server, "put", "lock", "v", "--lease", trimaran(server, "lease", "grant", "600").out.split()[1])
    content = trimaran(server, "export", "").out
    client.delete("lock")
    assert "will be skipped" in trimaran(server, "import", "-", "-y", stdin=content).out
    assert not contents(client)
    trimaran(server, "import", "-", "-y", "--without-lease", stdin=content)
    assert [kv.lease for kv in client.get_prefix("")] == [0]


def test_only_a_value_above_the_request_limit_is_skipped(server, client):
    done = load(server, dict.fromkeys("acd", "v" * 60_000) | {"b": "v" * 900_000})
    assert (done.code, "Skipped b: it exceeds" in done.out) == (1, True)
    assert list(contents(client)) == [b"a", b"c", b"d"]


def test_a_user_needs_permission_only_for_the_keys_concerned(server):
    for line in (
        *("user add root:pw", "role add root", "user grant-role root root"),
        *("user add app:pw", "role add app", "user grant-role app app"),
        *(f"role grant-permission app readwrite {prefix} --prefix" for prefix in ("a/", "k/")),
        "auth enable",
    ):
        assert trimaran(server, *line.split()).code == 0
    user = "--user=app:pw"
    try:
        assert "permission denied" in load(server, MANY | {"z": ""}, user).err
        assert "Imported 41 keys" in load(server, MANY | {"a/1": ""}, user).out
        assert trimaran(server, "ls", "k/", user).out.split() == list(MANY)
        assert "Exported 40 keys" in trimaran(server, "export", "k/", user).err
        assert trimaran(server, "export", "", user)[:2] == (1, "")
    finally:
        trimaran(server, "auth", "disable", "--user=root:pw")


def test_export_of_no_keys_does_not_replace_a_file_that_has_some(server, client, tmp_path):
    path = tmp_path / "keys.json"
    client.put("shop/k", b"v")
    assert [trimaran(server, "export", prefix, str(path)).code for prefix in ("x", "x", "shop/", "shpo/")] == [
        0,
        0,
        0,
        1,
    ]
    assert ("shop/k" in path.read_text(), list(tmp_path.iterdir())) == (True, [path])


def test_import_accepts_a_value_that_fits_only_in_a_plain_put(server, client):
    keys = {"k" * 1000: "v" * 98_900}
    assert load(server, keys).code == 0
    assert load(server, {"k" * 1000: "v" * 100_000}).code == 1
    assert contents(client) == {key.encode(): value.encode() for key, value in keys.items()}


@pytest.mark.parametrize("before", ["range", "put"])
@pytest.mark.parametrize("theirs", [b"theirs", b"t" * 98_900, None], ids=["small", "large", "deleted"])
def test_plain_put_of_an_import_leaves_a_concurrent_write(server, client, monkeypatch, before, theirs):
    key, lease = "k" * 1000, client.lease_grant(600).id

    def racing_writer(backend, *arguments, **keywords):
        async def racing(request):
            setattr(proxy, before, call := getattr(backend, before))
            await (
                backend.delete(Delete(request.key)) if theirs is None else backend.put(Put(request.key, theirs, lease))
            )
            return await call(request)

        proxy = Mock(wraps=backend, **{before: racing})
        return ImportWriter(proxy, *arguments, **keywords)

    client.put(key, b"old")
    monkeypatch.setattr(importing, "ImportWriter", racing_writer)
    done = load(server, {key: "v" * 98_900})
    assert (done.code, "it changed" in done.out, "Imported 0 of 1 key." in done.out) == (1, True, True)
    assert [(kv.value, kv.lease) for kv in client.get_prefix("")] == ([(theirs, lease)] if theirs else [])


def test_overwritten_write_whose_lease_has_ended_leaves_the_key_deleted(server, client, monkeypatch):
    key, lease = "k" * 1000, client.lease_grant(600).id

    def racing_writer(backend, *arguments, **keywords):
        async def put(request):
            await backend.put(Put(request.key, b"theirs", lease))
            result = await backend.put(request)
            await trio.to_thread.run_sync(client.lease_revoke, lease)
            return result

        return ImportWriter(Mock(wraps=backend, put=put), *arguments, **keywords)

    monkeypatch.setattr(importing, "ImportWriter", racing_writer)
    assert "Imported 0 of 1 key." in load(server, {key: "v" * 98_900}).out
    assert client.get(key) is None
