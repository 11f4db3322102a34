"""`trimaran lock` supervises its program.

All of a program's processes inherit the command's output, so the end of that shows that none is left.
"""

import os
import select
import shlex
import signal
import subprocess
import sys
import uuid
from types import SimpleNamespace

import pytest

import trimaran
from tests import servers
from tests.apps.cli.ctl import WITHIN_S, lines, process

pytestmark = pytest.mark.long

SIGNALS = ["TERM", "INT", "HUP", "QUIT", "USR1", "USR2"]
STUBBORN = ["sh", "-c", "trap '' TERM; sleep 600 & echo ready; wait"]
everywhere = pytest.mark.parametrize("store", ["server", "etcd", "directory"], indirect=True)


@pytest.fixture(scope="module")
def store(request, tmp_path_factory):
    kind, folder = getattr(request, "param", "server"), tmp_path_factory.mktemp("lock") / "data"
    if kind == "directory":
        with trimaran.open_store_blocking(folder) as client:
            yield SimpleNamespace(url=str(folder), client=client)
    else:
        make = servers.etcd if kind == "etcd" else servers.trimaran
        with servers.running(make(folder)) as server, trimaran.connect_blocking(server.url) as client:
            yield SimpleNamespace(url=server.url, client=client)


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture(autouse=True)
def _default_signals():
    """The tests may run in the background or under nohup. A child does not inherit a handler."""
    before = {
        each: signal.signal(each, signal.default_int_handler) for each in (signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
    }
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def ended(command, text=None):
    out, err = command.communicate(text, timeout=WITHIN_S)
    command.stdin = None  # closed, so another `communicate` would fail
    assert "Traceback" not in err
    return command.returncode, out, err


def python(script):
    return [sys.executable, "-uc", f"import os, signal, time\n{script}"]


def test_signals_are_forwarded_and_the_lock_is_held_until_the_program_ends(store, name):
    script = "all = signal.valid_signals(); signal.pthread_sigmask(signal.SIG_BLOCK, all); print('ready')\n"
    script += "for _ in range(7): print(signal.sigwait(all - {signal.SIGCONT}).name)\nexit(7)"
    with process(store, "lock", name, "--", *python(script)) as command:
        assert lines(command, 1) == ["ready"]
        for each in SIGNALS:
            command.send_signal(signal.Signals[f"SIG{each}"])
            assert lines(command, 1) == [f"SIG{each}"]
        assert store.client.get_prefix(name).count == 1
        command.terminate()
        assert ended(command) == (7, "SIGTERM\n", "Error: exit status 7\n")
    assert store.client.get_prefix(name).count == 0


@pytest.mark.parametrize("each", SIGNALS)
def test_signal_ends_the_wait_and_leaves_no_key(store, name, each):
    with (
        store.client.lock(name),
        store.client.watch_prefix(name) as watch,
        process(store, "lock", name, "echo") as command,
    ):
        next(iter(watch))
        command.send_signal(signal.Signals[f"SIG{each}"])
        assert ended(command) == (1, "", "Error: context canceled\n")
        assert store.client.get_prefix(name).count == 1


def test_hangup_stays_ignored_under_nohup(store, name):
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    with process(store, "lock", name, "--", "sh", "-c", "kill -HUP $PPID $$; echo alive") as command:
        assert ended(command) == (0, "alive\n", "")


@everywhere
@pytest.mark.parametrize("how", ["deleted", "revoked"])
def test_lost_lock_stops_the_whole_group(store, name, how):
    with process(store, "lock", name, "--", *STUBBORN) as command:
        assert lines(command, 1) == ["ready"]
        [kv] = store.client.get_prefix(name)
        store.client.delete(kv.key) if how == "deleted" else store.client.lease_revoke(kv.lease)
        code, _, err = ended(command)
        assert (code, "lock lost" in err) == (76, True)


@everywhere
def test_program_outlasts_the_ttl(store, name):
    with process(store, "lock", "--ttl=4", name, "sleep", "5") as command:
        assert ended(command) == (0, "", "")


def test_program_is_stopped_when_the_store_is_unreachable(tmp_path):
    with (
        trimaran.open_node_blocking(data_dir=tmp_path, listen_client_urls=["http://127.0.0.1:0"]) as node,
        process(SimpleNamespace(url=node.client_urls[0]), "lock", "--ttl=4", "l", "--", *STUBBORN) as command,
    ):
        assert lines(command, 1) == ["ready"]
        node.close()
        assert ended(command)[0] == 76


def test_program_of_a_paused_command_is_killed(store, name, tmp_path):
    os.mkfifo(fifo := tmp_path / "fifo")
    with (
        process(store, "lock", "--ttl=4", name, "--", "sh", "-c", f"sleep 600 >{fifo}") as command,
        fifo.open() as output,
    ):
        command.send_signal(signal.SIGSTOP)
        assert output.read() == ""
        command.send_signal(signal.SIGCONT)
        assert ended(command)[0] == 76


@pytest.mark.parametrize("first", ["pass", "os.setpgid(0, 0)", "os.setsid()"])
def test_group_does_not_outlive_a_killed_command(store, name, first):
    # The forwarded signal shows that the command has finished starting the program.
    script = f"{first}; usr1 = signal.SIGUSR1; signal.pthread_sigmask(signal.SIG_BLOCK, [usr1])\n"
    script += f"os.kill(os.getppid(), usr1); signal.sigwait([usr1]); os.execvp('sh', {STUBBORN})"
    with process(store, "lock", "--ttl=600", name, "--", *python(script)) as command:
        assert lines(command, 1) == ["ready"]
        command.kill()
        assert ended(command) == (-signal.SIGKILL, "", "")


def test_lock_is_held_while_children_clean_up_after_a_signal(store, name):
    script = "both = [signal.SIGTERM, signal.SIGUSR1]; signal.pthread_sigmask(signal.SIG_BLOCK, both)\n"
    script += "parent = os.getppid(); print('ready'); first = signal.sigwait(both)\n"
    script += "while os.getppid() == parent: time.sleep(0.01)\n"
    script += "print(first.name); print(signal.sigwait(both).name)"
    with process(store, "lock", name, "--", "sh", "-c", f"{shlex.join(python(script))}; true") as command:
        assert lines(command, 1) == ["ready"]
        command.terminate()
        assert lines(command, 1) == ["SIGTERM"]
        assert store.client.get_prefix(name).count == 1
        command.send_signal(signal.SIGUSR1)
        assert ended(command)[:2] == (255, "SIGUSR1\n")


def test_program_has_no_input_and_may_leave_a_process_in_the_background(store, name, tmp_path):
    script = f"cat; (until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo alive) &"
    with process(store, "lock", name, "--", "sh", "-c", script, stdin=subprocess.PIPE) as command:
        command.wait(WITHIN_S)
        (tmp_path / "go").touch()
        assert ended(command) == (0, "alive\n", "")


def subreaper(store, *words):
    """The command adopts orphans, as a container's first process does. 36 is PR_SET_CHILD_SUBREAPER."""
    if sys.platform != "linux":
        pytest.skip("only Linux has subreapers")
    script = (
        "import ctypes, sys; assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0; os.execv(sys.argv[1], sys.argv[1:])"
    )
    return process(store, *words, launcher=tuple(python(script)))


#: Creates orphans, and waits until they are reaped: a zombie still accepts signals.
ORPHANS = "for pid in $(for _ in 1 2 3; do (sleep 600 >&- & echo $!); done); do while kill -9 $pid 2>&-; do sleep 0.01; done; done"


@pytest.mark.parametrize("store", ["server", "directory"], indirect=True)
def test_orphans_are_reaped_while_the_program_runs(store, name):
    with subreaper(store, "lock", name, "--", "sh", "-c", f"{ORPHANS}; exit 7") as command:
        assert ended(command) == (7, "", "Error: exit status 7\n")


def test_orphans_are_reaped_after_a_signal_has_ended_the_program(store, name):
    child = f"trap '' TERM; echo ready; while kill -0 $$ 2>&-; do sleep 0.01; done; {ORPHANS}; echo reaped"
    with subreaper(store, "lock", name, "--", "sh", "-c", f"({child}) & wait") as command:
        assert lines(command, 1) == ["ready"]
        command.terminate()
        assert ended(command)[:2] == (255, "reaped\n")
    assert store.client.get_prefix(name).count == 0


def test_watch_reaps_orphans_after_each_program(store, name, tmp_path):
    first = store.client.put(name, b"1").revision
    store.client.put(name, b"2")
    file = tmp_path / "pid"
    script = f"if [ -e {file} ]; then kill -0 $(cat {file}) || exit 7; exit 8; fi\n"
    script += f"pid=$(sleep 600 >&- & echo $!); echo $pid >{file}; kill -9 $pid\n"
    script += "until grep -q zombie /proc/$pid/status; do sleep 0.01; done"
    with subreaper(store, "watch", f"--rev={first}", name, "--", "sh", "-c", script) as command:
        assert "exit status 7" in ended(command)[2]


def test_nested_command_passes_its_own_key(store, name):
    inner = [
        sys.executable,
        "-m",
        "trimaran",
        "--endpoints",
        store.url,
        "lock",
        f"in-{name}",
        "printenv",
        "ETCD_LOCK_KEY",
    ]
    with process(store, "lock", name, "--", *inner) as command:
        assert ended(command)[1].startswith(f"in-{name}/")


def test_program_that_cannot_start_releases_the_lock(store, name, tmp_path):
    with process(store, "lock", name, str(tmp_path)) as command:
        assert ended(command) == (1, "", f'Error: exec: "{tmp_path}": Permission denied\n')
    assert store.client.get_prefix(name).count == 0


@everywhere
def test_timeout_has_its_own_exit_code(store, name):
    with store.client.lock(name):
        for words in (["--timeout=0", "echo"], ["--timeout=50ms"]):
            with process(store, "lock", name, *words) as command:
                assert ended(command)[:2] == (75, "")
        assert store.client.get_prefix(name).count == 1
    with process(store, "lock", name, "--timeout=0", "echo", "ran") as command:
        assert ended(command) == (0, "ran\n", "")


@pytest.mark.parametrize("time", ["120", "2m", "119.5s"])
def test_ttl_and_timeout_take_seconds_or_a_duration(store, name, time):
    with process(store, "lock", name, "--ttl", time, "--timeout", time) as command:
        [key] = lines(command, 1)
        assert store.client.lease_time_to_live(store.client.get(key).lease).granted_ttl_s == 120


def test_label_is_stored_but_not_printed(store, name):
    with process(store, "lock", name, "--label", "nightly backup") as command:
        key, value = lines(command, 2)
        assert (value, store.client.get(key).value) == ("", b"nightly backup")


@pytest.fixture
def terminal(store, name):
    """Types into an interactive shell, in which $LOCK is the command, and waits for a text."""
    ours, theirs = os.openpty()
    lock = f"{sys.executable} -m trimaran --endpoints {store.url} lock --ttl=600 {name} --"
    script = "os.login_tty(0); os.execvp('bash', ['bash', '--norc', '--noediting', '+o', 'history', '-i'])"

    def converse(typed, expected):
        os.write(ours, typed.encode())
        seen = b""
        while expected.encode() not in seen:
            assert select.select([ours], [], [], WITHIN_S)[0], seen
            seen += os.read(ours, 1)

    with subprocess.Popen(
        python(script), stdin=theirs, env={**os.environ, "LOCK": lock, "LC_ALL": "C", "PS1": "prompt>"}
    ):
        os.close(theirs)
        try:
            converse("", "prompt>")
            yield converse
        finally:
            os.close(ours)


SHOUT = shlex.join(
    [sys.executable, "-uc", "print('ready'.upper()); [print(line.upper()) for line in open('/dev/tty')]"]
)


@pytest.mark.parametrize(
    "line", [f"$LOCK {SHOUT}", f"$LOCK {SHOUT} | cat", f"($LOCK {SHOUT}; true)"], ids=["alone", "pipeline", "script"]
)
def test_program_reads_the_terminal_and_obeys_ctrl_z_and_ctrl_c(terminal, line):
    terminal(f"{line}\n", "READY")
    terminal("one\n", "ONE")
    terminal("\x1a", "Stopped")
    terminal("fg\ntwo\n", "TWO")
    terminal("\x03", "Error: signal: interrupt")


def test_program_that_does_not_use_the_terminal_obeys_ctrl_z_and_ctrl_c(terminal):
    terminal(
        """$LOCK sh -c 'trap "echo again$?" CONT; env --default-signal sleep 600 & echo ready$?; wait; wait' \n""",
        "ready0",
    )
    terminal("\x1a", "Stopped")
    terminal("fg\n", "again0")
    terminal("\x03", "Error: signal: interrupt")


def test_background_command_stops_when_its_program_reads_the_terminal(terminal):
    terminal(f"set -b; $LOCK {SHOUT} &\n", "Stopped")
    terminal("fg\none\n", "ONE")
    terminal("\x04", "prompt>")


@pytest.mark.parametrize(("trap", "expected"), [("-", "terminated"), ('""', "killed")])
def test_orphaned_command_ends_a_program_that_reads_the_terminal(terminal, tmp_path, trap, expected):
    os.mkfifo(fifo := tmp_path / "fifo")
    program = f"sh -c 'trap {trap} TERM; read a <{fifo}; read a </dev/tty'"
    terminal(f"($LOCK {program} &); echo >{fifo}\n", f"Error: signal: {expected}")


def test_pager_gets_the_terminal_after_the_programs_prompt(terminal):
    terminal(
        "$LOCK sh -c 'read a </dev/tty; echo $a; exec sleep 600' | sh -c 'read a; read b </dev/tty; echo $a$b'\none\ntwo\n",
        "onetwo",
    )
    terminal("\x03", "Error: signal: interrupt")


def test_calling_script_gets_ctrl_c_and_the_terminal_back(terminal):
    terminal(f"""sh -c 'trap "a=one" INT; "$@"; read b; echo $a$b' - $LOCK {SHOUT}\n""", "READY")
    terminal("typed\n", "TYPED")
    terminal("\x03", "Error: signal: interrupt")
    terminal("two\n", "onetwo")


def test_program_inherits_descriptors(terminal):
    terminal("$LOCK cat <(echo read$?)\n", "read0")


def test_calling_script_gets_ctrl_c_even_if_the_program_handles_it(terminal):
    program = """sh -c 'trap "exit 3" INT; echo ready$?; while :; do sleep 0.1; done'"""
    terminal(f"""sh -c 'trap "a=got" INT; "$@"; echo $a$?' - $LOCK {program}\n""", "ready0")
    terminal("\x03", "got3")


@pytest.mark.parametrize(
    ("first", "then", "typed", "expected"),
    [
        ("pass", "pass", "\x03", "<int:3>"),
        ("pass", "pass", "\x1c", "<quit:3>"),
        ("os.setpgid(0, 0)", "pass", "\x03", "<int:3>"),
        ("pass", "os.kill(os.getppid(), signal.SIGINT)", "", "<:3>"),
        ("pass", "signal.raise_signal(signal.SIGINT)", "", "<:3>"),
        ("pass", "os.killpg(0, signal.SIGINT)", "", "<:3>"),
    ],
    ids=["ctrl-c", "ctrl-backslash", "own-group", "forwarded", "raised", "sent-to-group"],
)
def test_calling_script_gets_only_typed_signals_that_are_handled_after_a_prompt(terminal, first, then, typed, expected):
    script = f"{first}; both = [signal.SIGINT, signal.SIGQUIT]; signal.pthread_sigmask(signal.SIG_BLOCK, both)\n"
    script += f"tty = open('/dev/tty'); print(tty.readline().upper()); {then}\n"
    script += "signal.sigwait(both); print('handled'.upper()); tty.readline(); exit(3)"
    caller = """sh -c 'trap a=int INT; trap a=quit QUIT; "$@"; echo "<$a:$?>"' -"""
    terminal(f"{caller} $LOCK {shlex.join(python(script))}\none\n", "ONE")
    terminal(typed, "HANDLED")
    terminal("two\n", expected)
