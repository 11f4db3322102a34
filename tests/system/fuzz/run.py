"""Coverage-guided fuzzing: `python -m tests.system.fuzz.run frames -max_total_time=600`. Needs `pip install atheris`.

Targets: frames, bytes, headers, requests. The arguments after the target go to libFuzzer, also a corpus directory.
An input that fails is written to `crash-...`; to run it again, give its path.
"""

from __future__ import annotations

import sys

import atheris


def main() -> None:
    with atheris.instrument_imports(include=["trimaran", "trimaran_etcd", "hpack"]):
        from tests.system.fuzz.targets import TARGETS
    if len(sys.argv) < 2 or sys.argv[1] not in TARGETS:
        sys.exit(f"usage: python -m tests.system.fuzz.run {{{','.join(TARGETS)}}} [libFuzzer's arguments]")
    target = TARGETS[sys.argv.pop(1)]
    atheris.Setup(sys.argv, target)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
