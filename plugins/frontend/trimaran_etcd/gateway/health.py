"""The responses of /health, /livez and /readyz, from the member's condition and test reads like those of clients.

Pure. A test read is a call like any other, with etcd's deadline. It is made as the member itself, so auth does not
refuse it.
Source: etcd server/etcdserver/api/etcdhttp/health.go (names, texts, order of the checks).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import parse_qs

from trimaran.api.call import Internal, Method
from trimaran.api.messages import RangeRequest
from trimaran.hooks.frontend import Condition
from trimaran_etcd.context import DEADLINE_PASSED, CallContext
from trimaran_etcd.gateway.exchange import NOSNIFF, TEXT, Exchange, Fields, Request, ResponseSink
from trimaran_etcd.gateway.mapping import dumps
from trimaran_etcd.gateway.routes import CHECKS
from trimaran_etcd.metrics.checks import CheckMetrics

RANGE: Final = "/etcdserverpb.KV/Range"
#: Timeout of a linearizable read: etcd's request timeout with its default election timeout.
READ_TIMEOUT_S: Final = 7.0

Done = Callable[[str], None]


class Probe(Internal):
    """A read of at most one key. Calls `done` once, with the error text, or "" on success."""

    __slots__ = ("_context", "_done", "cancelled", "on_cancel", "on_writable", "tick")

    path = RANGE
    peer = "health"
    common_name = ""
    metadata: Mapping[str, str] = {}

    def __init__(self, context: CallContext, done: Done) -> None:
        self._context = context
        self._done: Done | None = done
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self.tick = 0

    def start(self, method: Method, serializable: bool) -> None:
        request = RangeRequest(key=b"\0", range_end=b"\0", keys_only=True, limit=1, serializable=serializable)
        method.start(self, request.SerializeToString())
        if self._done is not None:
            self._context.set_deadline(self, READ_TIMEOUT_S)

    def reply(self, message: bytes) -> None:
        del message
        self._end("")

    def send(self, message: bytes) -> bool:
        del message
        return True

    def finish(self) -> None:
        self._end("")

    def fail(self, code: int, text: str) -> None:
        del code
        self._end(text)

    def expire(self, now: float) -> None:
        del now
        done = self._done
        self.cancel()
        if done is not None:
            done(DEADLINE_PASSED.text)

    def cancel(self) -> None:
        """The result is not needed any more."""
        on_cancel, self.on_cancel = self.on_cancel, None
        self.cancelled = True
        self._done = None
        if self.tick:
            self._context.wheel.remove(self)
        if on_cancel is not None:
            on_cancel()

    def _end(self, problem: str) -> None:
        if self.tick:
            self._context.wheel.remove(self)
        done, self._done = self._done, None
        if done is not None:
            done(problem)


class HealthPage(Exchange):
    """One of the pages. Runs its checks one after the other once the request is complete."""

    __slots__ = (
        "_checks",
        "_condition",
        "_context",
        "_fields",
        "_lines",
        "_method",
        "_metrics",
        "_path",
        "_probe",
        "_query",
    )

    def __init__(
        self,
        context: CallContext,
        condition: Callable[[], Condition],
        method: Method | None,
        request: Request,
        sink: ResponseSink,
        fields: Fields,
        metrics: CheckMetrics,
    ) -> None:
        """`method` is the member's Range; None if it does not exist, in which case the reads fail."""
        super().__init__(sink)
        self._metrics = metrics
        self._context = context
        self._condition = condition
        self._method = method
        self._fields = fields
        self._path = request.path
        self._query = parse_qs(request.query, keep_blank_values=True, max_num_fields=100)
        excluded = self._query.get("exclude", [])
        # A check requested by its own path is not excluded.
        alone = "/" in self._path[1:]
        self._checks = [name for name in CHECKS.get(self._path, ()) if alone or name not in excluded]
        self._lines: list[tuple[str, str]] = []
        self._probe: Probe | None = None

    def on_end(self) -> None:
        if not self.ended:
            self._start()

    def _start(self) -> None:
        if self._path != "/health":
            self._next_check()
            return
        condition = self._condition()
        excluded = self._query.get("exclude", [])
        serializable = self._query.get("serializable", [""])[0] == "true"
        alarm = next((alarm for alarm in condition.alarms if alarm not in excluded), None)
        if condition.stopped:
            self._respond_health(condition.stopped)
        elif condition.is_repairing:
            self._respond_health("REPAIRING")
        elif alarm is not None:
            self._respond_health(f"ALARM {alarm}")
        elif not serializable and not condition.has_leader:
            self._respond_health("RAFT NO LEADER")
        elif not serializable and condition.write_problem:
            self._respond_health(f"WRITE ERROR:{condition.write_problem}")
        else:  # a learner with a leader is healthy, although it serves no linearizable reads
            local = serializable or condition.is_learner
            self._read(local, lambda problem: self._respond_health(problem and f"RANGE ERROR:{problem}"))

    def _read(self, serializable: bool, done: Done) -> None:
        if self._method is None:
            done("the member does not serve reads")
            return
        self._probe = Probe(self._context, done)
        self._probe.start(self._method, serializable)

    def _respond_health(self, reason: str) -> None:
        if self.ended:
            return
        self.ended = True
        self._metrics.health(ok=not reason)
        body = dumps({"health": "false" if reason else "true", "reason": reason})
        # JSON, but with a text content type: etcd leaves the type to Go's server, which guesses it.
        if reason:
            self.sink.respond(503, (("content-type", TEXT), NOSNIFF, *self._fields), body + b"\n")
        else:
            self.sink.respond(200, (("content-type", TEXT), *self._fields), body)

    def _next_check(self) -> None:
        if self.ended:
            return
        if len(self._lines) == len(self._checks):
            self._check_writes()
            self._respond_checks()
            return
        name = self._checks[len(self._lines)]
        condition = self._condition()
        if name == "data_corruption":
            self._note(name, "alarm activated: CORRUPT" if "CORRUPT" in condition.alarms else "")
        elif name == "non_learner":
            self._note(name, "not supported for learner" if condition.is_learner else "")
        elif condition.is_repairing:  # a restart would only begin the repair again
            self._note(name, "" if self._path.startswith("/livez") else "the member is repairing its state")
        else:
            self._read(name == "serializable_read", lambda problem: self._note(name, problem))

    def _check_writes(self) -> None:
        """Etcd has no such check, so it is only listed when it fails."""
        problem = self._condition().write_problem
        if problem and self._path == "/readyz" and "writable" not in self._query.get("exclude", []):
            self._lines.append(("writable", problem))

    def _note(self, name: str, problem: str) -> None:
        self._lines.append((name, problem))
        self._metrics.checked(self._path[1:].partition("/")[0], name, ok=not problem)
        self._next_check()

    def _respond_checks(self) -> None:
        self.ended = True
        reason = "".join(
            f"[-]{name} failed: {problem}\n" if problem else f"[+]{name} ok\n" for name, problem in self._lines
        )
        fields = (("content-type", TEXT), NOSNIFF, *self._fields)
        if any(problem for _, problem in self._lines):
            self.sink.respond(503, fields, reason.encode() + b"\n")
        else:
            verbose = reason if "verbose" in self._query else ""
            self.sink.respond(200, fields, f"{verbose}ok\n".encode())

    def on_lost(self) -> None:
        self.ended = True
        if self._probe is not None:
            self._probe.cancel()

    def give_up(self, code: int, text: str) -> None:
        del code, text
        if not self.ended:
            self.ended = True
            self.sink.respond(503, (("content-type", TEXT), *self._fields), b"too many requests\n")
