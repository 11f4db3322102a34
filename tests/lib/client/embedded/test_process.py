"""A node or a client in someone else's process: global state, forks, exit functions, logging, and green threads."""

import fcntl

import pytest

import trimaran
from tests.lib.client.embedded.programs import run
from tests.servers import free_port


@pytest.fixture
def server():
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as node:
        yield node


def test_node_changes_nothing_global(tmp_path):
    program = """
        import gc, logging, os, random, signal, sys, threading

        import rich.style  # a dependency that draws a random number when it is imported

        def state():
            return (
                gc.get_freeze_count(), gc.get_threshold(), gc.isenabled(), list(gc.callbacks), sys.getswitchinterval(),
                sys.getrecursionlimit(), sys.excepthook, threading.excepthook, dict(os.environ), os.getcwd(),
                [signal.getsignal(number) for number in signal.valid_signals()], random.getstate(),
                list(logging.root.handlers), logging.root.level,
            )

        os.umask = gc.collect = None  # not even for a moment
        before = state()
        import trimaran
        with trimaran.open_node_blocking(data_dir="data", listen_client_urls="unix://node.sock") as node:
            with trimaran.connect_blocking("unix://node.sock") as client:
                client.put("k", b"v")
            print(state() == before, oct(os.stat("node.sock").st_mode & 0o777))
        print(state() == before, [thread.name for thread in threading.enumerate()])
    """
    assert run(program, tmp_path) == ["True 0o600", "True ['MainThread']"]


def test_forked_child_keeps_no_lock_port_or_connection(tmp_path):
    """The parent dies without closing anything, so only the child can have released them."""
    program = """
        import os, socket, sys, warnings, trimaran
        from trimaran.hooks.storage import StorageLockedError
        warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process with threads
        ports = list(map(int, sys.argv[1:]))
        client_url, peer_url = (f"http://127.0.0.1:{port}" for port in ports)
        node = trimaran.open_node_blocking(data_dir="data", listen_client_urls=client_url, listen_peer_urls=peer_url)
        connection = socket.create_connection(("127.0.0.1", ports[0]))
        connection.sendall(b"GET /version HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n")
        connection.recv(1)
        if os.fork():
            os._exit(0)
        while connection.recv(4096):
            pass
        connection.close()
        print("disconnected")

        import fcntl, time
        with open("data/lock") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
        print("unlocked")
        for port in ports:
            while True:  # the parent may still be closing its files
                try:
                    socket.create_server(("127.0.0.1", port)).close()
                    break
                except OSError:
                    time.sleep(0.01)
        print("bound")
        try:
            trimaran.open_node_blocking(data_dir="data")
        except StorageLockedError as error:
            print("when it forked" in str(error))
    """
    assert run(program, tmp_path, free_port(), free_port()) == ["disconnected", "unlocked", "bound", "True"]


def test_parent_is_unaffected_by_its_children(tmp_path):
    program = """
        import multiprocessing, os, sys, warnings, trimaran
        warnings.simplefilter("ignore", DeprecationWarning)  # fork in a process with threads
        settings = {"data_dir": "data", "listen_client_urls": f"http://127.0.0.1:{sys.argv[1]}"}
        node = trimaran.open_node_blocking(**settings)
        node.put("before", b"")
        if not (child := os.fork()):
            with trimaran.connect_blocking(node.client_urls) as client:
                client.put("child", b"")
            node.close()
            sys.exit()
        print(os.waitpid(child, 0)[1], os.path.getsize("data/lock") > 0)

        def work(_):
            node.put("never", b"")

        with multiprocessing.get_context("fork").Pool(1) as pool:
            try:
                pool.map(work, [1])
            except RuntimeError as error:
                print(type(error).__name__)
            node.close()
            with trimaran.open_node_blocking(**settings) as node:
                print([kv.key for kv in node.get_prefix("").kvs])
    """
    assert run(program, tmp_path, free_port()) == ["0 True", "ForkedClient", "[b'before', b'child']"]


def test_exit_functions_can_call_clients_which_are_closed_afterwards(tmp_path, server):
    program = """
        import atexit, sys, warnings
        warnings.simplefilter("ignore", ResourceWarning)

        @atexit.register
        def leave():
            client.put("left", node.put("k", b"v") and b"yes")

        import trimaran
        client = trimaran.connect_blocking(sys.argv[1])
        node = trimaran.open_node_blocking(data_dir="data")
    """
    run(program, tmp_path, server.client_urls[0])
    assert server.get("left").value == b"yes"
    assert (tmp_path / "data" / "lock").read_text() == "", "the node was not closed"


def test_logging_handler_can_call_a_node_that_logs_meanwhile(tmp_path):
    program = """
        import logging, threading, trimaran
        from trimaran.hooks.wrapper import ForwardingLog, Wrapper, WrapperPlugin

        class Chatty(Wrapper):
            def __init__(self, options):
                self.logger = options.log

            def wrap_log(wrapper, log):
                class Log(ForwardingLog):
                    def append(self, entries, hard_state):
                        if any(b"from the program" in entry.data for entry in entries):
                            wrapper.logger.warning("from the node")
                        self.inner.append(entries, hard_state)
                return Log(log)

        stored = threading.Event()

        class Storing(logging.Handler):
            def emit(self, record):
                node.put(record.getMessage(), b"")
                if "from the node" in record.getMessage():
                    stored.set()

        with trimaran.open_node_blocking(storage="memory", wrappers=[WrapperPlugin("chatty", "", Chatty)]) as node:
            logging.root.addHandler(Storing())
            logging.warning("from the program")
            stored.wait()
            logging.root.handlers.clear()
            print([kv.key for kv in node.get_prefix("").kvs])
    """
    assert run(program, tmp_path) == ["[b'default: from the node ', b'from the program']"]


def test_logging_handler_can_store_a_warning_of_a_recipe(tmp_path):
    program = """
        import contextlib, logging, threading, trimaran

        stored = threading.Event()

        class Storing(logging.Handler):
            def emit(self, record):
                node.put("log", record.getMessage().encode())
                stored.set()

        with trimaran.open_node_blocking(storage="memory") as node:
            logging.getLogger("trimaran.client").addHandler(Storing())
            jobs = trimaran.recipes.BlockingWorkQueue(node, "jobs", attempts_max=1)
            jobs.enqueue(b"job")
            with contextlib.suppress(KeyError), jobs.take():
                raise KeyError
            stored.wait()
            print(b"dead letter" in node.get("log").value)
    """
    assert run(program, tmp_path) == ["True"]


def test_debug_logging_handler_can_call_a_remote_client(tmp_path, server):
    program = """
        import logging, sys, trimaran

        class Storing(logging.Handler):
            def emit(self, record):
                client.put(record.name, b"")

        with trimaran.connect_blocking(sys.argv[1]) as client:
            logging.basicConfig(level=logging.DEBUG, handlers=[Storing()])
            logging.debug("from the program")
            logging.root.handlers.clear()
    """
    run(program, tmp_path, server.client_urls[0])
    assert [kv.key for kv in server.get_prefix("").kvs] == [b"root"]


def test_blocking_call_from_the_nodes_own_thread_raises(server):
    async def misuse(call):
        call()

    for call in (lambda: server.put("k", b""), server.maintenance.status, server.close):
        with pytest.raises(RuntimeError, match="own thread"):
            server._portal.submit(misuse, call).result(60)
    assert server.get("k") is None


@pytest.mark.long
@pytest.mark.parametrize("first", ["pass", "trimaran.open_node_blocking, trimaran.connect_blocking"])
@pytest.mark.parametrize(
    ("library", "patch"),
    [
        ("gevent", "from gevent import monkey; monkey.patch_all()"),
        ("eventlet", "import eventlet; eventlet.monkey_patch()"),
    ],
)
def test_monkey_patching_is_named_as_the_cause(tmp_path, server, library, patch, first):
    program = f"""
        import sys, warnings, trimaran
        warnings.simplefilter("ignore")  # about late patching, and eventlet's deprecation
        {first}
        {patch}
        for attempt in (lambda: trimaran.connect_blocking(sys.argv[1]), lambda: trimaran.open_node_blocking(storage="memory")):
            try:
                attempt()
            except RuntimeError as error:
                print("{library} has monkey-patched" in str(error))
    """
    assert run(program, tmp_path, server.client_urls[0]) == ["True", "True"]


@pytest.mark.source
@pytest.mark.parametrize("task", ["_attend", "_keep_alive"])
def test_ctrl_c_during_a_background_task_reaches_the_main_task_under_trio(tmp_path, server, task):
    program = f"""
        import signal, sys, trio, trimaran
        from trimaran_client.remote.link import ServerLink

        async def interrupted(link, run=ServerLink.{task}):
            signal.raise_signal(signal.SIGINT)
            await run(link)

        async def main():
            async with trimaran.connect(sys.argv[1]) as client:
                try:
                    await trio.sleep_forever()
                except KeyboardInterrupt:
                    print(await client.increment("interruptions"))

        ServerLink.{task} = interrupted
        signal.signal(signal.SIGINT, signal.default_int_handler)
        trio.run(main)
    """
    assert run(program, tmp_path, server.client_urls[0]) == ["1"]


@pytest.mark.source
def test_ctrl_c_during_any_task_of_an_awaited_node_reaches_the_main_task_under_trio(tmp_path):
    """Each task is interrupted once, in its outermost frame. The program's own tasks stay interruptible."""
    program = """
        import signal, sys, trio, trimaran

        interrupted = set()

        def interrupt(frame, event, _):
            if event == "call" and trio.lowlevel.in_trio_task():
                task = trio.lowlevel.current_task()
                if frame is task.coro.cr_frame and task not in interrupted:
                    interrupted.add(task)
                    signal.raise_signal(signal.SIGINT)

        async def use(node, done):
            print(trio.lowlevel.currently_ki_protected())
            interrupted.add(trio.lowlevel.current_task())
            sys.setprofile(interrupt)
            async with node.watch("n") as watch, node.lock("lock"):
                await node.increment("n")
                await anext(watch)
            sys.setprofile(None)
            done.set()

        async def main():
            interrupted.add(trio.lowlevel.current_task())
            node, done, received = await trimaran.open_node(data_dir="data"), trio.Event(), 0
            async with trio.open_nursery() as nursery:
                nursery.start_soon(use, node, done)
                while True:
                    try:
                        await done.wait()
                        await trio.lowlevel.checkpoint()
                        break
                    except KeyboardInterrupt:
                        received += 1
            print(received > 0, len(interrupted) > 4, await node.increment("n"))
            await node.aclose()

        signal.signal(signal.SIGINT, signal.default_int_handler)
        trio.run(main)
    """
    assert " ".join(run(program, tmp_path)) == "False True True 2"


def test_open_timeout_also_waits_for_a_locked_directory(tmp_path, monkeypatch):
    """The test's own lock stands for another process."""
    with (tmp_path / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(trimaran.StorageLockedError):
            trimaran.open_node_blocking(data_dir=tmp_path)
        with monkeypatch.context() as patch:
            patch.setattr("trimaran_host.embedded.threaded._WAIT_SHARE", 0.01)
            with pytest.raises(trimaran.StorageLockedError):
                trimaran.open_node_blocking(data_dir=tmp_path, open_timeout_s=60)
            patch.setattr("trimaran_host.embedded.threaded.is_open_here", lambda _: lock.close())
            node = trimaran.open_node_blocking(data_dir=tmp_path, open_timeout_s=6000)
    with node, pytest.raises(trimaran.StorageLockedError, match="already open in this process"):
        trimaran.open_node_blocking(data_dir=tmp_path, open_timeout_s=6000)


def test_node_saves_its_state_after_its_program_has_crashed(tmp_path):
    """The state is then loaded on one thread, from a WAL, and written on another."""
    program = """
        import os, sys, trimaran
        with trimaran.open_node_blocking(data_dir="data") as node:
            print(node.increment("runs"))
            node.compact(node.put("k", b"").revision, physical=True)
            if sys.argv[1] == "crash":
                os._exit(0)
    """
    assert [run(program, tmp_path, end) for end in ("crash", "close", "close")] == [["1"], ["2"], ["3"]]


def test_finalizer_on_a_storage_thread_does_not_deadlock_the_node(tmp_path):
    program = """
        import gc, queue, trimaran

        class Entry:
            def __del__(self):
                try:
                    node.delete("k")
                except RuntimeError as error:
                    print("finalizer" in str(error))

        def hold_lock():
            with node.lock("lock"):
                yield

        gc.disable()
        with trimaran.open_node_blocking(data_dir="data") as node:
            cycle, collected = [hold_lock(), Entry()], queue.Queue()
            next(cycle[0])
            cycle.append(cycle)
            del cycle
            (stores,) = (each for each in gc.get_objects() if type(each).__name__ == "Stores")
            node._portal.post(lambda: stores.log_worker.submit(gc.collect, collected.put))
            collected.get(timeout=30)
            with node.lock("lock"):
                print("acquired")
    """
    assert run(program, tmp_path) == ["True", "acquired"]


def test_node_removes_its_own_sockets_after_a_change_of_directory(tmp_path):
    program = """
        import os, trimaran
        peers = {"listen_peer_urls": "unix://peer:1", "initial_advertise_peer_urls": "unix://peer:1"}
        with trimaran.open_node_blocking(data_dir="data", listen_client_urls="unix://client", **peers):
            os.chdir("other")
    """
    (other := tmp_path / "other").mkdir()
    for name in ("client", "peer:1"):
        (other / name).touch()
    run(program, tmp_path)
    assert {path.name for path in other.iterdir()} == {"client", "peer:1"}
    assert {path.name for path in tmp_path.iterdir()} == {"data", "other"}


def test_node_dials_a_relative_peer_socket_after_a_change_of_directory(tmp_path):
    program = """
        import logging, os, socket, trimaran
        logging.disable()
        peers = {"listen_peer_urls": "unix://a:1", "initial_advertise_peer_urls": "unix://a:1"}
        with (
            trimaran.open_node_blocking(data_dir="a", **peers) as node,
            socket.create_server("b:1", family=socket.AF_UNIX) as peer,
        ):
            os.chdir("a")
            node.cluster.add(["unix://b:1"], learner=True)
            peer.accept()[0].close()
    """
    run(program, tmp_path)
