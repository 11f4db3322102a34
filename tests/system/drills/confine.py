"""Runs a program with the restrictions of deploy/trimaran.service, without systemd. Needs root.

Usage: confine.py UID GROUP PLACES PROGRAM...; PLACES is a JSON object that maps the unit's paths to the test's.
Source: systemd.exec(5). Two differences: a forbidden system call always kills, so that a test notices it; and the user may
read every file, because the checkout may be in a private folder.
"""

import ctypes
import errno
import json
import os
import socket
import subprocess
import sys
from pathlib import Path

UNIT = Path(__file__).parents[3] / "deploy/trimaran.service"
ALLOW, KILL, FAIL = 0x7FFF0000, 0x80000000, 0x50000
MASKED_EQUAL = 7
#: The position of each call's mode argument.
MODES = {"chmod": 1, "fchmod": 1, "fchmodat": 2, "fchmodat2": 2, "mkdir": 1, "mkdirat": 2}
CLONE_NEWNS, MOUNT_SETATTR, AT_RECURSIVE = 0x20000, 442, 0x8000


class Comparison(ctypes.Structure):
    _fields_ = [("at", ctypes.c_uint), ("how", ctypes.c_int), ("mask", ctypes.c_uint64), ("value", ctypes.c_uint64)]


def setting(name):
    return [line.partition("=")[2] for line in UNIT.read_text().splitlines() if line.startswith(f"{name}=")]


def calls(names):
    found = {name for name in names if not name.startswith("@")}
    for group in set(names) - found:
        lines = subprocess.check_output(["systemd-analyze", "syscall-filter", group], text=True).splitlines()
        found |= calls([line.strip() for line in lines[1:] if line.strip() and "#" not in line])
    return found


def load(default, rules):
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(default))
    for action, name, *tests in rules:
        if (number := library.seccomp_syscall_resolve_name(name.encode())) >= 0:
            array = (Comparison * len(tests))(*tests)
            assert library.seccomp_rule_add_array(context, action, number, len(tests), array) == 0
    assert library.seccomp_load(context) == 0


def restrict_calls():
    allowed = calls(["@default"])
    for line in setting("SystemCallFilter"):
        named = calls(line.lstrip("~").split())
        allowed = allowed - named if line.startswith("~") else allowed | named
    families = {getattr(socket, name) for line in setting("RestrictAddressFamilies") for name in line.split()}
    rules = [(FAIL | errno.EAFNOSUPPORT, "socket", (0, MASKED_EQUAL, 255, each)) for each in set(range(64)) - families]
    for bit in (0o2000, 0o4000) if setting("RestrictSUIDSGID") == ["yes"] else ():
        rules += [(FAIL | errno.EPERM, name, (at, MASKED_EQUAL, bit, bit)) for name, at in MODES.items()]
    load(ALLOW, rules)
    load(KILL, [(ALLOW, name) for name in allowed])


def restrict_writes(places):
    """The mounts change only for this process."""
    assert (setting("ProtectSystem"), setting("PrivateTmp")) == (["strict"], ["yes"])
    libc = ctypes.CDLL(None)
    if libc.unshare(CLONE_NEWNS):
        sys.exit("cannot create a mount namespace")
    subprocess.run(["mount", "-n", "--make-rprivate", "/"], check=True)
    read_only = (ctypes.c_uint64 * 4)(1)
    assert libc.syscall(MOUNT_SETATTR, -1, b"/", AT_RECURSIVE, read_only, ctypes.c_size_t(32)) == 0
    for path in ("/tmp", *(f"/var/lib/{each}" for each in setting("StateDirectory")), *setting("ReadWritePaths")):
        place = places[path.lstrip("-")]
        subprocess.run(["mount", "-n", "--bind", place, place], check=True)
        subprocess.run(["mount", "-n", "-o", "remount,bind,rw", place], check=True)
    os.environ["TMPDIR"] = places["/tmp"]


def main(user, group, places, *program):
    if os.geteuid() == 0:
        restrict_writes(json.loads(places))
        identity = [f"--reuid={user}", f"--regid={user}", f"--groups={group}"]
        reading = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        os.execvp("setpriv", ["setpriv", *identity, *reading, *sys.orig_argv])
    os.chdir("/")
    os.umask(int(setting("UMask")[-1], 8))
    restrict_calls()
    os.execvp(program[0], program)


if __name__ == "__main__":
    main(*sys.argv[1:])
