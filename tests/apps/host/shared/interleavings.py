"""Visits every interleaving of some programs and commands, and of the hosts that they start. Each may be killed at any step.

One step is one observation of the run directory, or one change to it. Any timer may expire at any time.
There is no server and no earlier release, and a host that fails is one that is killed.
"""

from collections import defaultdict
from enum import Enum, auto
from typing import NamedTuple

from tests.apps.host.shared.run_in_memory import DIGESTS, Files, Memory, Turn, replay
from trimaran_host.shared.decision import Role, Step

#: The model's own knowledge of what each of the settings protects.
PROTECTIONS = defaultdict(set, {"audit": {"audit"}, "moved audit": {"audit"}, "audit and check": {"audit", "check"}})
PROTECTIONS["optional and required"] = {"observer"}
ADDS = {("plain", "audit"), ("plain", "moved audit"), ("plain", "audit and check"), ("audit", "audit and check")}
ADDS.add(("optional", "optional and required"))
#: Without clients, a host looks for them at most this often before it stops.
POLLS_MAX = 2
_HOSTS_MAX = 4


class Phase(Enum):
    NEW = auto()
    DIALLING = auto()
    CONNECTED = auto()
    CHECKING = auto()  # a successor
    WAITING = auto()  # for the host that it has replaced
    LOADING = auto()
    OPEN = auto()
    SERVING = auto()
    CLOSING = auto()


class Process(NamedTuple):
    role: Role
    phase: Phase
    memory: Memory
    turn: Turn | None = None
    #: The host that it is connected to, or waits for.
    other: int | None = None
    #: Whether a program has used a host with its own terms.
    was_served: bool = False
    #: The step with which a host has decided to stop.
    stop: Step | None = None


class World(NamedTuple):
    files: Files
    #: None for one that has ended. The programs and commands come first.
    processes: tuple

    def having(self, number, process, files=None):
        return World(files or self.files, (*self.processes[:number], process, *self.processes[number + 1 :]))

    def without(self, number):
        """Its clients dial again, and its successor goes on."""
        following = {Phase.CONNECTED: Phase.DIALLING, Phase.WAITING: Phase.LOADING}
        processes = (
            each._replace(phase=following[each.phase], other=None) if each and each.other == number else each
            for each in self.processes
        )
        return World(self.files.without(number), tuple(processes)).having(number, None)

    def __str__(self):
        shown = [
            f"{n}: {each.role.name} {each.memory.terms} {each.phase.name} {each.stop or ''}"
            for n, each in self.running()
        ]
        return f"{' | '.join(shown)} {self.files[:-1]}"

    def running(self):
        return [(number, each) for number, each in enumerate(self.processes) if each and each.phase is not Phase.NEW]


class Search:
    """`clients` are names of settings, or "command". `run` raises AssertionError for the first broken rule."""

    def __init__(self, clients):
        roles = [(Role.COMMAND, "plain") if each == "command" else (Role.PROGRAM, each) for each in clients]
        processes = [Process(role, Phase.NEW, Memory(terms)) for role, terms in roles]
        self._clients = len(processes)
        self._first = World(Files(), (*processes, *[None] * _HOSTS_MAX))
        self.steps = set()

    def run(self):
        """Returns the number of states."""
        replay.cache_clear()
        numbers, worlds, earlier, edges = {self._first: 0}, [self._first], [None], []
        for world in worlds:
            try:
                moves = [each for number, _ in world.running() for each in self._moves(world, number)]
            except AssertionError as error:
                while world:
                    error.add_note(f"after {world}")
                    world = earlier[numbers[world]]
                raise
            others = [world.without(number) for number, _ in world.running()] + list(self._arrivals(world))
            for each in moves + others:
                if numbers.setdefault(each, len(worlds)) == len(worlds):
                    worlds.append(each)
                    earlier.append(world)
            edges.append({numbers[each] for each in moves})
        self._check_ends(worlds, edges)
        return len(worlds)

    def _arrivals(self, world):
        for number, each in enumerate(world.processes):
            if each and each.phase is Phase.NEW:
                yield world.having(number, each._replace(phase=Phase.DIALLING))

    def _moves(self, world, number):
        process = world.processes[number]
        if process.turn:
            yield self._continued(world, number, process.turn)
        elif process.role is Role.PROGRAM:
            role = Role.CONNECTED_PROGRAM if process.phase is Phase.CONNECTED else Role.PROGRAM
            yield from (self._continued(world, number, Turn(process.memory, role, each)) for each in (False, True))
        elif process.phase is not Phase.CONNECTED and not process.stop:
            yield self._continued(world, number, Turn(process.memory, process.role, has_waited=False))
        if process.memory.is_host:
            yield from self._node_moves(world, number, process)

    def _node_moves(self, world, number, host):
        """The node runs beside the thread that decides when to stop."""
        files = world.files
        if host.stop and host.phase is Phase.SERVING:
            files = files._replace(socket=None) if files.socket == number else files
            yield world.having(number, host._replace(phase=Phase.CLOSING), files)
        elif host.stop:
            yield world.without(number)
        elif host.phase is Phase.LOADING:
            assert files.data_lock is None, "there are two hosts"
            guest_lock = number if host.role is Role.HOST_FOR_COMMANDS else files.guest_lock
            files = files._replace(data_lock=number, guest_lock=guest_lock)
            yield world.having(number, host._replace(phase=Phase.OPEN), files)
        elif host.phase is Phase.OPEN:
            yield world.having(number, host._replace(phase=Phase.SERVING), files._replace(socket=number))

    def _continued(self, world, number, turn):
        """Some operations are part of their neighbour's step, because nothing that happens in between has an effect.

        These are the release of `join.lock`, and an observation that is repeated under that lock.
        """
        files, has_acted = world.files, False
        while operation := (progress := replay(turn)).operation:
            if operation == ("try_lock", "join_lock"):
                following = replay(turn._replace(results=(*turn.results, True))).operation
                has_acted = has_acted and following[0] not in ("names", "observe", "observe_locks")
            if has_acted and operation != ("unlock", "join_lock"):
                return world.having(number, world.processes[number]._replace(turn=turn), files)
            if operation[0] == "rename":
                self._check_takeover(world, turn.memory.terms)
            files, result = files.apply(number, *operation)
            turn = turn._replace(results=(*turn.results, result))
            has_acted = operation[0] not in ("names", "open") and operation != ("try_lock", "join_lock")
        self.steps.add((turn.role, progress.step))
        process = world.processes[number]._replace(turn=None, memory=progress.memory)
        return self._finished(world.having(number, process, files), number, turn, progress.step)

    def _finished(self, world, number, turn, step):
        """What the caller of `turn` does."""
        process = world.processes[number]
        memory, lock = process.memory._replace(lock=None), process.memory.lock
        if memory.is_host:
            process = process._replace(memory=memory._replace(has_entry=False, was_in_force=False))
            if step is Step.SUCCEED:
                other = lock if lock is not None and world.processes[lock] else None
                process = process._replace(role=Role.HOST, phase=Phase.WAITING if other else Phase.LOADING, other=other)
            return world.having(number, process._replace(stop=step if step in (Step.EXIT, Step.REFUSE) else None))
        if step is Step.DIAL:
            self._check_dial(world, process, turn)
            is_own = process.role is Role.PROGRAM and (process.was_served or world.files.terms == memory.terms)
            return world.having(
                number, process._replace(phase=Phase.CONNECTED, other=world.files.socket, was_served=is_own)
            )
        if step not in (Step.LAUNCH, Step.SUCCEED):
            return world
        is_change = PROTECTIONS[world.files.terms] == PROTECTIONS[memory.terms]
        if process.was_served and step is Step.SUCCEED and is_change:
            observed = [each for each in turn.results if hasattr(each, "clients")][-1]
            assert DIGESTS[observed.terms] not in observed.clients, "hosts alternate"
        role = Role.HOST if process.role is Role.PROGRAM else Role.HOST_FOR_COMMANDS
        role, phase = (Role.SUCCESSOR, Phase.CHECKING) if step is Step.SUCCEED else (role, Phase.LOADING)
        slot = world.processes.index(None, self._clients)
        world = world.having(slot, Process(role, phase, Memory(memory.terms, is_host=True)))
        return world.having(number, process._replace(memory=memory), world.files._replace(**{lock: slot}))

    def _check_dial(self, world, client, turn):
        if client.role is Role.PROGRAM:
            host = world.processes[world.files.socket]
            assert host.role is Role.HOST, "a program uses a host for commands"
            assert host.stop is not Step.EXIT, "a program uses a host that is exiting"
            assert host.memory.terms == world.files.terms, "a program uses a host without the terms in force"
            assert (host.memory.terms, client.memory.terms) not in ADDS, "an addition is delayed"

    def _check_takeover(self, world, terms):
        if (number := world.files.host_lock) is not None:
            running = world.processes[number].memory.terms
            assert PROTECTIONS[running] <= PROTECTIONS[terms], "a protection is removed"
            is_in_use = any(digest == DIGESTS[running] for _, digest in world.files.entries)
            assert (running, terms) in ADDS or not is_in_use, "a change does not wait"

    def _check_ends(self, worlds, edges):
        """Without further kills or arrivals, every path ends in a cycle of states. None may change the terms."""
        for component in _components(edges):
            assert len({worlds[each].files.terms for each in component}) == 1, "hosts alternate"
            if all(edges[each] <= component for each in component):
                for each in component:
                    self._check_at_rest(worlds[each])
        for world in worlds:
            if not any(world.processes[: self._clients]):
                self._check_exit(world)

    def _check_at_rest(self, world):
        clients = [each for number, each in world.running() if number < self._clients]
        assert all(each.phase is Phase.CONNECTED for each in clients), "a client has no host"
        if wanted := {each.memory.terms for each in clients if each.role is Role.PROGRAM}:
            running = world.files.terms
            assert not {(running, each) for each in wanted} & ADDS, "an addition is delayed"
            may_replace = any(PROTECTIONS[running] <= PROTECTIONS[each] for each in wanted)
            assert running in wanted or not may_replace, "pending terms never take effect"

    def _check_exit(self, world):
        polls = defaultdict(int)
        while hosts := world.running():
            for number, _ in hosts:
                if host := world.processes[number]:
                    polls[number] += not (host.turn or host.stop or world.files.join_lock is not None)
                    assert polls[number] <= POLLS_MAX, "a host outlives its clients"
                    world = next(self._moves(world, number))


def _components(edges):
    """The strongly connected components of a graph, by Kosaraju's algorithm."""
    finished, seen, sources = [], set(), [[] for _ in edges]
    for node, targets in enumerate(edges):
        for target in targets:
            sources[target].append(node)
        stack = [] if node in seen else [(node, iter(targets))]
        seen.add(node)
        while stack:
            if (target := next((each for each in stack[-1][1] if each not in seen), None)) is None:
                finished.append(stack.pop()[0])
            else:
                seen.add(target)
                stack.append((target, iter(edges[target])))
    for node in reversed(finished):
        if node in seen:
            seen.remove(node)
            component = [node]
            for each in component:
                found = seen.intersection(sources[each])
                seen -= found
                component += found
            yield set(component)
