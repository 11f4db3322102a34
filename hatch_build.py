"""Builds trimaran: hatchling's backend, with the hot modules compiled by mypyc where a C compiler is there.

A wheel (`pip install .`, a git URL, the sdist) then holds each compiled module next to its source; Python imports the compiled
one. Where there is no compiler, or compiling fails, the wheel is pure Python. `trimaran/build.txt` in the wheel says which it
is, and why; `trimaran --version` shows it. An editable install, the sdist and a build on Windows are always pure Python. The
environment variable TRIMARAN_COMPILE chooses: see `Wanted`.
"""

from __future__ import annotations

import os
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from enum import Enum
from pathlib import Path
from typing import Any

from hatchling.build import (
    build_editable,
    build_sdist,
    build_wheel,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
)
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
]

VARIABLE = "TRIMARAN_COMPILE"
#: Says how the package was built: `compiled`, or `pure Python` with the reason. Read by trimaran.build.
RECORD = "trimaran/build.txt"
#: The commit that was built. Read by trimaran.build; an sdist carries it to the wheel.
COMMIT = "trimaran/commit.txt"
#: pybind11 has the one maintained way to let setuptools compile C files side by side.
#: types-protobuf: without the stubs mypyc would know less of the types. 1.14 is the oldest mypy that is tried.
COMPILING_NEEDS = ["mypy[mypyc]>=1.14", "setuptools>=77", "types-protobuf", "pybind11>=2.13"]

#: The server's modules that run for every request, by the file's path in the wheel; `*` is every module there.
HOT = (
    "trimaran/api/checks.py",
    "trimaran/api/expiring_put.py",
    "trimaran/api/keyrange.py",
    "trimaran/api/needs.py",
    "trimaran/api/renewal.py",
    "trimaran/api/rpc_spec.py",
    "trimaran/api/long_message.py",
    "trimaran/api/spans.py",
    "trimaran/api/ttl_lease.py",
    "trimaran/api/wire.py",
    "trimaran_support/journal.py",
    "trimaran_server/services/maintenance/recent_entries.py",
    "trimaran_h2/budget.py",
    "trimaran_h2/client.py",
    "trimaran_h2/connection.py",
    "trimaran_h2/frames.py",
    "trimaran_h2/headers.py",
    "trimaran/member/base/activity.py",
    "trimaran/member/base/request_trace.py",
    "trimaran/member/parts/applier.py",
    "trimaran/member/access/callers.py",
    "trimaran/member/base/fair_queue.py",
    "trimaran/member/parts/peer_rpcs.py",
    "trimaran/member/base/core.py",
    "trimaran/member/parts/peer_rpc_codec.py",
    "trimaran/member/parts/lease_timers.py",
    "trimaran/member/parts/overdue_leases.py",
    "trimaran/member/parts/elapsed_time.py",
    "trimaran/member/parts/log_deadlines.py",
    "trimaran/member/parts/log_write.py",
    "trimaran/member/member.py",
    "trimaran/member/access/authorization.py",
    "trimaran_server/pipeline/admission.py",
    "trimaran/member/access/authorizers.py",
    "trimaran_server/pipeline/call.py",
    "trimaran_server/pipeline/own_lease.py",
    "trimaran_server/pipeline/pipeline.py",
    "trimaran_server/pipeline/report.py",
    "trimaran/member/access/results.py",
    "trimaran_server/pipeline/single.py",
    "trimaran_server/pipeline/stages.py",
    "trimaran_server/pipeline/streams.py",
    "trimaran_server/pipeline/watch_guard.py",
    "trimaran_server/pipeline/watches.py",
    "trimaran/member/parts/proposals.py",
    "trimaran/member/parts/reads.py",
    "trimaran/member/parts/replication.py",
    "trimaran_server/pipeline/long_calls.py",
    "trimaran_server/services/expiring.py",
    "trimaran_server/services/kv.py",
    "trimaran_server/services/lease.py",
    "trimaran_server/services/renewals.py",
    "trimaran_server/services/watch.py",
    "trimaran/member/base/quota.py",
    "trimaran/member/base/steps.py",
    "trimaran/member/base/timers.py",
    "trimaran/member/parts/value_reads.py",
    "trimaran/member/waits.py",
    "trimaran/metrics/histogram.py",
    "trimaran/metrics/member.py",
    "trimaran/mvcc/*.py",
    "trimaran/order/*.py",
    "trimaran/raft/*.py",
    "trimaran_server/pipeline/observers.py",
    "trimaran/runtime/cluster/offers.py",
    "trimaran/runtime/storage/persistence.py",
    "trimaran_server/shared_log/appender.py",
    "trimaran_server/shared_log/batch.py",
    "trimaran_server/shared_log/calls.py",
    "trimaran_server/shared_log/core.py",
    "trimaran/runtime/base/signal.py",
    "trimaran/runtime/turn.py",
    "trimaran/state/alarms.py",
    "trimaran/state/auth.py",
    "trimaran/state/auth_checks.py",
    "trimaran/state/compare.py",
    "trimaran/state/cost.py",
    "trimaran/state/entry.py",
    "trimaran/state/expiring.py",
    "trimaran/state/expiring_entry.py",
    "trimaran/state/kv.py",
    "trimaran/state/lease.py",
    "trimaran/state/leases.py",
    "trimaran/state/machine.py",
    "trimaran/state/membership.py",
    "trimaran/state/range_stream.py",
    "trimaran/state/records.py",
    "trimaran/state/sliced_range.py",
    "trimaran/api/put.py",
    "trimaran/api/range.py",
    "trimaran/api/transaction.py",
    "trimaran/state/times.py",
    "trimaran/state/token_base.py",
    "trimaran/state/txn.py",
    "trimaran_audit/records.py",
    "trimaran_diagnostics/counting.py",
    "trimaran_policy/index.py",
    "trimaran_policy/policy.py",
    "trimaran_policy/source.py",
    "trimaran_cipher/cipher.py",
    "trimaran_encrypted/records.py",
    "trimaran_etcd/call.py",
    "trimaran_etcd/context.py",
    "trimaran_etcd/deadlines.py",
    "trimaran_etcd/gateway/call.py",
    "trimaran_etcd/gateway/documents.py",
    "trimaran_etcd/gateway/exchange.py",
    "trimaran_etcd/gateway/health.py",
    "trimaran_etcd/gateway/mapping.py",
    "trimaran_etcd/gateway/origins.py",
    "trimaran_etcd/gateway/routes.py",
    "trimaran_etcd/gateway/site.py",
    "trimaran_etcd/gateway/slices.py",
    "trimaran_etcd/gateway/statuses.py",
    "trimaran_etcd/grpc.py",
    "trimaran_etcd/h2/shared_limits.py",
    "trimaran_etcd/h2/connection.py",
    "trimaran_etcd/h2/stream.py",
    "trimaran_etcd/h2web.py",
    "trimaran_etcd/http1.py",
    "trimaran_etcd/http1_reader.py",
    "trimaran_etcd/http1_writer.py",
    "trimaran_etcd/metrics/calls.py",
    "trimaran_etcd/poll.py",
    "trimaran_etcd/wire.py",
    "trimaran_memory/state.py",
    "trimaran_memory/table.py",
    "trimaran_segments/format.py",
    "trimaran_segments/log.py",
    "trimaran_segments/tail.py",
    "trimaran_snapshot/bolt.py",
    "trimaran_snapshot/bolt_writer.py",
    "trimaran_snapshot/etcd_database.py",
    "trimaran_sqlite/rows.py",
)
#: Compiled too with TRIMARAN_COMPILE=all: the simulator, and what an embedded node's calls pass through.
HOT_ALL = (
    "trimaran_client/embedded/backend.py",
    "trimaran_client/embedded/calls.py",
    "trimaran_client/data/requests.py",
    "trimaran_client/data/wire.py",
    "trimaran_testing/sim/call.py",
    "trimaran_testing/sim/clients.py",
    "trimaran_testing/sim/disk.py",
    "trimaran_testing/sim/guard.py",
    "trimaran_testing/sim/history.py",
    "trimaran_testing/sim/invariants.py",
    "trimaran_testing/sim/linearizability.py",
    "trimaran_testing/sim/loop.py",
    "trimaran_testing/sim/model.py",
    "trimaran_testing/sim/network.py",
    "trimaran_testing/sim/plan.py",
    "trimaran_testing/sim/rpc.py",
    "trimaran_testing/sim/timeline.py",
    "trimaran_testing/sim/watches.py",
)
#: Not compiled: mypyc fails on the first; the next reads bytes from peers, where mypyc's slices differ from Python's
#: (data[5:3] is an error); the others run too seldom to pay.
COLD = (
    "trimaran/mvcc/compaction.py",
    "trimaran/order/conf_change.py",
    "trimaran/raft/reconfigure.py",
    "trimaran/raft/config.py",
    "__init__.py",
)

#: Keeps the C compiler from looking for faults in code that no person wrote, which takes a fifth of its time.
_C_FLAGS = ["-Wno-all", "-w"]
if sys.platform == "linux":
    # Compiled functions call each other, and Python, without the indirection that would allow replacing them.
    _C_FLAGS += ["-fvisibility=hidden", "-fno-plt"]
#: Memory of mypy, and of one run of the C compiler, rounded up: with less than both, C files are compiled one at a time.
_MYPY_BYTES = 700 << 20
_C_COMPILER_BYTES = 200 << 20
_ADVICE = (
    "Fix the error (Debian has a C compiler in gcc) and install again with pip's --force-reinstall --no-cache-dir: the compiled "
    "build is several times as fast"
)
#: Where a container's limit is stored, by either version of control groups.
_CGROUP_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))


class Wanted(Enum):
    """What the environment variable TRIMARAN_COMPILE asks for."""

    AUTO = "the server's modules, and pure Python where that fails"
    NO = "pure Python"
    SERVER = "the server's modules, or an error"
    ALL = "the simulator's and the client's modules too, or an error"


_WORDS = {
    **dict.fromkeys(("", "auto"), Wanted.AUTO),
    **dict.fromkeys(("0", "false", "no", "off"), Wanted.NO),
    **dict.fromkeys(("1", "true", "yes", "on"), Wanted.SERVER),
    "all": Wanted.ALL,
}


class CompilingError(Exception):
    """Says in a sentence why nothing was compiled."""


def wanted() -> Wanted:
    word = os.environ.get(VARIABLE, "").strip().lower()
    if word not in _WORDS:
        raise SystemExit(f"{VARIABLE}={word!r} is invalid: use 0, 1, all or auto")
    return _WORDS[word]


def get_requires_for_build_wheel(config_settings: dict[str, Any] | None = None) -> list[str]:  # noqa: ARG001
    """Called by pip, and not for an editable install, which so does without mypy."""
    asked = wanted()
    if sys.platform == "win32" or asked is Wanted.NO or (asked is Wanted.AUTO and _missing_compiler()):
        return []
    return list(COMPILING_NEEDS)


def hot_modules(root: Path, patterns: tuple[str, ...] = HOT + HOT_ALL) -> list[str]:
    """Paths of the modules to compile, relative to where the packages lie side by side."""
    found = [path.relative_to(root).as_posix() for pattern in patterns for path in sorted(root.glob(pattern))]
    return [path for path in found if not path.endswith(COLD)]


def require_listed_modules(roots: list[Path]) -> None:
    """End the build if a listed path matches nothing: a module that has moved would otherwise silently become slow."""
    unmatched = [pattern for pattern in HOT + HOT_ALL if not any(any(root.glob(pattern)) for root in roots)]
    if unmatched:
        raise SystemExit(f"hatch_build.py lists modules that do not exist: {', '.join(unmatched)}")


def _missing_compiler() -> str | None:
    """Why no C code for this Python can be compiled; None where it can."""
    headers = Path(sysconfig.get_path("include"))
    if not (headers / "Python.h").exists():
        return "Python's C headers were not found (Debian has them in python3-dev)"
    named = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    try:
        command = [*shlex.split(named), "-I", str(headers), "-fsyntax-only", "-x", "c", "-"]
        done = _run(command, input="#include <Python.h>\n")
    except (OSError, ValueError) as error:
        return f"no C compiler was found ({named}: {getattr(error, 'strerror', None) or error})"
    return f"the C compiler failed ({_complaint(done.stdout)})" if done.returncode else None


def _run(command: list[str], **arguments: Any) -> subprocess.CompletedProcess[str]:
    """Run a command with all that it says in `stdout`."""
    arguments |= {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "errors": "replace"}
    return subprocess.run(command, check=False, **arguments)  # noqa: S603


def compile_modules(packages: list[Path], patterns: tuple[str, ...], work: Path) -> dict[str, str]:
    """Compile copies of the packages in `work`; {compiled file: its path in the wheel}. Raises CompilingError."""
    if missing := _missing_compiler():
        raise CompilingError(missing)
    for package in packages:
        shutil.copytree(package, work / package.name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    # No MYPYPATH and no configuration of ours: what is compiled is typed by what lies here alone.
    command = [sys.executable, __file__, *hot_modules(work, patterns)]
    done = _run(command, cwd=work)
    if done.returncode:
        sys.stdout.write(done.stdout[-4000:])
        raise CompilingError(f"compiling failed ({_complaint(done.stdout) or f'exit code {done.returncode}'})")
    built = {path: path.relative_to(work) for path in sorted(work.rglob("*")) if path.suffix in (".so", ".pyd")}
    return {str(path): place.as_posix() for path, place in built.items() if place.parts[0] != "build"}


def _complaint(text: str) -> str:
    """The line of a compiler's output that says what is wrong: the first with an error, or the last."""
    lines = [line.strip()[:200] for line in text.splitlines() if line.strip()]
    return next((line for line in lines if "error" in line.lower()), lines[-1] if lines else "")


def _compile_here(modules: list[str]) -> None:
    """Compile modules of the working directory beside their source. Runs in a process of its own, which mypyc may end."""
    from mypyc.build import mypycify
    from pybind11.setup_helpers import ParallelCompile
    from setuptools import setup

    jobs = _jobs()
    ParallelCompile(default=jobs).install()
    extensions = mypycify(
        ["--config-file=", "--ignore-missing-imports", *modules], opt_level="1", debug_level="0", multi_file=True
    )
    for extension in extensions:
        extension.extra_compile_args += _C_FLAGS
        extension.include_dirs = extensions[0].include_dirs
    _precompile_headers(extensions)
    setup(
        name="trimaran-compiled",
        packages=[],
        py_modules=[],
        ext_modules=extensions,
        script_args=["--quiet", "build_ext", "--inplace", "--parallel", str(jobs)],
    )


def _precompile_headers(extensions: list[Any]) -> None:
    """Have the C compiler read the headers that all files share once, and not a hundred times: a fifth of its time.

    Not on macOS, where setuptools compiles for a target that clang would need here as well.
    """
    if sys.platform == "darwin":
        return
    from distutils.ccompiler import new_compiler
    from distutils.sysconfig import customize_compiler

    header = Path("build", "all.h").absolute()
    header.write_text("".join(f'#include "{path.name}"\n' for path in sorted(header.parent.glob("__native_*.h"))))
    compiler: Any = new_compiler()
    customize_compiler(compiler)
    folders = [*extensions[0].include_dirs, sysconfig.get_path("include")]
    command = [*compiler.compiler_so, *extensions[0].extra_compile_args, *(f"-I{folder}" for folder in folders)]
    # Where this fails the header is read as it is.
    subprocess.run([*command, "-x", "c-header", str(header), "-o", f"{header}.gch"], check=False)  # noqa: S603
    for extension in extensions:
        extension.extra_compile_args += ["-include", str(header)]


def _jobs() -> int:
    """How many large C files to compile at a time: one a processor, as far as the memory goes."""
    try:
        memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    except (ValueError, OSError):  # some builds of Python for macOS have no such names
        return 1
    for limit in (path.read_text().strip() for path in _CGROUP_LIMITS if path.exists()):
        if limit != "max":
            memory = min(memory, int(limit))
    return max(1, min(os.cpu_count() or 1, (memory - _MYPY_BYTES) // _C_COMPILER_BYTES))


class CompileHook(BuildHookInterface[Any]):
    """Puts the compiled modules and the record of the build into the wheel, and the commit into wheel and sdist."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._work: tempfile.TemporaryDirectory[str] | None = None

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        if self.target_name == "wheel":
            require_listed_modules(self._roots())
        self._work = tempfile.TemporaryDirectory()
        self._record_commit(Path(self._work.name, "commit.txt"), build_data)
        if self.target_name == "sdist":
            return
        record = Path(self._work.name, "build.txt")
        record.write_text(f"{self._build(Path(self._work.name, 'packages'), build_data)}\n", encoding="utf-8")
        build_data["force_include"][str(record)] = RECORD

    def _roots(self) -> list[Path]:
        return [Path(self.root, source) for source in self.build_config.sources]

    def _record_commit(self, file: Path, build_data: dict[str, Any]) -> None:
        kernel = Path(__file__).with_name("kernel")
        if (kernel / COMMIT).exists():  # in an unpacked sdist
            return
        commit = runpy.run_path(str(kernel / "trimaran" / "build.py"))["source_commit"]()
        file.write_text(f"{commit}\n", encoding="utf-8")
        build_data["force_include"][str(file)] = f"kernel/{COMMIT}" if self.target_name == "sdist" else COMMIT

    def _build(self, work: Path, build_data: dict[str, Any]) -> str:
        """Compile, or leave nothing of it; returns the record."""
        asked = wanted()
        if sys.platform == "win32":
            return "pure Python: it was built on Windows, where only the client runs"
        if asked is Wanted.NO:
            return f"pure Python: {VARIABLE}={os.environ[VARIABLE]} asked for it when it was installed"
        packages = [package for root in self._roots() for package in sorted(root.glob("trimaran*"))]
        try:
            compiled = compile_modules(packages, HOT + HOT_ALL if asked is Wanted.ALL else HOT, work)
        except (CompilingError, OSError) as error:
            shutil.rmtree(work, ignore_errors=True)  # a full disk may be the reason
            if asked is not Wanted.AUTO:
                self.finalize("", build_data, "")
                raise SystemExit(f"{VARIABLE} is set, but {error}: fix the error, or unset {VARIABLE}") from None
            record = f"pure Python: {error}. {_ADVICE}"
            self.app.display_warning(f"trimaran is built in {record}")
            return record
        build_data["force_include"].update(compiled)
        build_data["pure_python"] = False
        build_data["infer_tag"] = True
        return "compiled"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002
        if self._work is not None:
            self._work.cleanup()


if __name__ == "__main__":
    _compile_here(sys.argv[1:])
