"""Every block of the drills, with stand-ins for its programs: each command fails in turn, and nothing may follow it."""

import os
import re
import subprocess

import pytest

from tests.servers import require_tool
from tests.system.drills.world import INTERACTIVE, STILL_OPEN, drills, pasted, steps

pytestmark = [pytest.mark.long, pytest.mark.cluster]

BLOCKS = {
    f"{drill}-{number}": block
    for page in ("docs/disaster-recovery.md", "docs/reference/recovery-by-hand.md", "docs/upgrading.md")
    for drill in drills(page)
    for number, block in enumerate(steps(page, drill), 1)
}
STAND_INS = """
called() {
  echo "$*" >>calls
  [ $(wc -l <calls) -ne $FAILING ] || return 1
  case $* in
    *'alarm list') echo memberID:10 alarm:CORRUPT ;;
    *'member list') echo a, started, m3, http://10.0.0.3:2380, http://10.0.0.3:2379, true ;;
    *'-w json') printf '"revision":%s\\n"storageVersion":"3.7.6"\\n' 7 7 7 ;;
  esac
}
ssh() { called ssh "$@"; }; scp() { called scp "$@"; }; trimaran() { called trimaran "$@"; }; sleep() { :; }
python() { called python "$@"; }
"""
#: Commands whose failure is a result that the block expects.
PROBE = re.compile(r"is-active|trimaran check")
CLEANUP = "ssh m1 sed -i /^force-new-cluster/d /etc/trimaran/trimaran.toml"


@pytest.mark.parametrize("name", BLOCKS)
@pytest.mark.parametrize("shell", [INTERACTIVE, ("zsh", "-f", "-i", "+m", "+Z")], ids=["bash", "zsh"])
def test_a_failed_command_is_retried_or_ends_its_block_but_not_the_shell(shell, name, tmp_path):
    def paste(failing):
        (tmp_path / "calls").write_text("")
        done = subprocess.run(
            [require_tool(shell[0]), *shell[1:]],
            input=STAND_INS + pasted(BLOCKS[name]),
            cwd=tmp_path,
            env={"PATH": os.defpath, "FAILING": str(failing), "ETCDCTL_ENDPOINTS": "db1:2379,db2:2379"},
            capture_output=True,
            text=True,
            start_new_session=True,
            check=False,
        )
        assert STILL_OPEN in done.stdout
        return done.returncode, (tmp_path / "calls").read_text().splitlines()

    status, commands = paste(0)
    assert status == 0
    assert not [command for command in commands if " rm " in command]
    for number, command in enumerate(commands, 1):
        if PROBE.search(command) or (name, number) == ("quorum-lost-1", 1):
            continue
        status, called = paste(number)
        after = called[number:]
        assert after[:1] == [command] or (status != 0 and after in ([], [CLEANUP])), command
        if any("force-new-cluster = true" in each for each in called):
            assert called[-1] == CLEANUP
        if "snapshot restore" in command:
            assert not [each for each in called if " mv " in each or " sed " in each]
