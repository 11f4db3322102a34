"""Follows a page of the manual from top to bottom, as a reader would, in one directory and one shell.

| on the page | what happens |
|---|---|
| a block whose first line is `# name.ext` | it is saved as that file |
| a `console` block | each command runs, and must print what follows it. `...` stands for any text |
| the `pycon` blocks | all of them run as one doctest, at the position of the first |
| `<!-- start -->` before a block | its command keeps running, as in a second terminal |
| `<!-- run: COMMAND -->` | a step that the text only describes. `eventually 'COMMAND'` retries until that succeeds |

Other blocks are not run. The page's ports are replaced by free ones.
"""

import itertools
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.doc_examples import commands
from tests.servers import REPOSITORY, child_environment, free_port, free_ports
from tests.system.cluster.harness import wait_for

_STEP = re.compile(
    r"<!-- run: (?P<hidden>[^\n]*) -->|(?P<start><!-- start -->\n)?^```(?P<language>\w+)\n(?P<block>.*?)^```",
    re.DOTALL | re.MULTILINE,
)
_FILE_NAME = re.compile(r"# ([\w-]+\.(?:py|sh|toml|yml))\n")
#: Output that differs from run to run: IDs, times, durations, sizes, and a client's address with the member that it has reached.
_VARYING = re.compile(
    r"\b[0-9a-f]{8,16}\b|\d{4}-\d\d-\d\dT[\d:]{8}Z|\b[\d.]+ ?s\b|\b\d+ (?:bytes|files)\b|:\d+ \(root\)  m\d"
)
#: Only a command whose output is shown to contain one of these may exit with an error.
_FAILURE = re.compile("Error|WARNING")
#: A step that takes longer than this hangs.
_WITHIN_S = 120
_EVENTUALLY = f"""
eventually() {{
  local deadline=$((SECONDS + {_WITHIN_S - 10}))
  until eval "$1"; do [ $SECONDS -lt $deadline ] || return 1; sleep 0.2; done
}}
"""


def matches(shown, printed):
    """Whether the output agrees with the page. A line that is only `...` stands for any number of lines."""
    lines, found = (re.sub(" +", " ", _VARYING.sub("_", text)).splitlines() for text in (shown, printed))
    parts = ["(?:.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + " *\n" for line in lines]
    return re.fullmatch("".join(parts), "".join(f"{line}\n" for line in found))


class Reader:
    """`replacements` maps patterns in the pages to what they are here. `variables` are added to the environment."""

    def __init__(self, folder, replacements=(), **variables):
        self.folder = folder
        self._outputs = (folder.parent / f"output-{number}.log" for number in itertools.count())
        port = free_ports(12)
        listen = f"--listen-client-urls http://127.0.0.1:{port} --listen-peer-urls http://127.0.0.1:{port + 1}"
        self._replacements = {
            r"\bcluster init \w+ ?(?=--|$)": rf"\g<0> --port {port} ",
            r"^trimaran serve": rf"\g<0> {listen}",
            **{rf":{shown}\b": f":{port + offset}" for offset, shown in enumerate((2379, 2380))},
            **{rf":{shown}\b": f":{free_port()}" for shown in (8000, 9090)},
            **dict(replacements),
        }
        environment = child_environment() | {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{port}", "ETCDCTL_API": "3"} | variables
        environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
        self._shell = subprocess.Popen(
            ["bash"], cwd=folder, env=environment, stdin=subprocess.PIPE, text=True, start_new_session=True
        )
        self._type(_EVENTUALLY)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        """Stop what is still running, as Ctrl-C would."""
        try:
            self._shell.communicate("kill $(jobs -p) 2>/dev/null; wait\n", timeout=_WITHIN_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(self._shell.pid, signal.SIGKILL)
            self._shell.wait()

    def follow(self, page):
        path, has_run_python = REPOSITORY / page, False
        for step in _STEP.finditer(path.read_text()):
            if step["hidden"]:
                self.run(step["hidden"])
            elif name := _FILE_NAME.match(step["block"]):
                (self.folder / name[1]).write_text(self._placed(step["block"]))
            elif step["language"] == "console":
                for command, output in commands(step["block"]):
                    is_left_running = step["start"] or command.endswith(" &")
                    (self.start if is_left_running else self.run)(command.removesuffix(" &"), output)
            elif step["start"]:
                self.start(step["block"].strip())
            elif step["language"] == "pycon" and not has_run_python:
                (self.folder.parent / path.name).write_text(self._placed(path.read_text()))
                session = [sys.executable, Path(__file__).with_name("session.py"), self.folder.parent / path.name]
                self.run(shlex.join(map(str, session)))
                has_run_python = True

    def run(self, command, shown="..."):
        """Run a command to its end, and compare its output, which includes its errors."""
        output = next(self._outputs)
        status = output.with_suffix(".status")
        self._type(f"{{ {self._placed(command)}\n}} </dev/null >{output} 2>&1; echo $? >{status}")
        code = wait_for(f"the end of `{command}`", lambda: status.exists() and status.read_text(), _WITHIN_S)
        report = f"$ {command}\n{output.read_text()}exit code {code}The page shows:\n{shown}"
        assert matches(self._placed(shown), output.read_text()), report
        assert code == "0\n" or _FAILURE.search(shown), report

    def start(self, command, shown=""):
        """Start a command, and wait until it has printed the lines that the page shows."""
        output = next(self._outputs)
        output.touch()
        self._type(f"{self._placed(command)} </dev/null >{output} 2>&1 &")
        wait_for(
            f"the output of `{command}` in {output}", lambda: matches(f"{shown}...", output.read_text()), _WITHIN_S
        )

    def _placed(self, text):
        for pattern, replacement in self._replacements.items():
            text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
        return text

    def _type(self, text):
        self._shell.stdin.write(f"{text}\n")
        self._shell.stdin.flush()
