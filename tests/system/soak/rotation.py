"""A key rotation as the manual describes it, with an embedded member and a standby learner, while members are killed."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.servers import child_environment
from tests.system.cluster.harness import wait_for
from trimaran_cipher.key_file import read_key_file

_WITHIN_S = 90.0


def rotate_key(load, chance):
    cluster = load.cluster
    if not cluster.combination.features.encrypted:
        return
    file = cluster.directory / "keys"
    old = read_key_file(file).active.id
    with _guests(cluster, chance.choice(load.targets)) as guests:
        everyone = {*cluster.names, *guests}
        _wait_for_success(cluster, "status", everyone)
        new = _encryption("add-key", file).stdout.strip()
        _encryption("activate-key", file, new)
        load.progress(20)

        with ThreadPoolExecutor(1) as pool:
            interrupted = pool.submit(_ask, cluster, "reencrypt")
            cluster.kill(leader := cluster.wait_leader())
            interrupted.result()
        _start_again(cluster, leader)
        absent = chance.choice(list(guests.values()))
        absent.kill()
        if cluster.database is None:  # otherwise it has no data of its own
            result = _ask(cluster, "reencrypt")
            assert result.returncode == 1, result.stdout
            assert not result.stdout or json.loads(result.stdout)["unneeded"] == []
        absent.launch()

        assert _wait_for_success(cluster, "reencrypt", everyone)["unneeded"] == [old]
        _encryption("remove-key", file, old)
        for guest in guests.values():
            guest.kill()
            guest.launch()
        has_own_data = cluster.database is None or cluster.combination.features.state_cache
        for name in cluster.names if has_own_data else ():  # otherwise all load the same snapshot
            cluster.kill(name)
            _start_again(cluster, name)
        members = _wait_for_success(cluster, "status", everyone)["members"]
        assert {(*each["has"], *each["needs"]) for each in members} == {(new, new)}


def _start_again(cluster, name):
    """With five members on the machine, this can take longer than the harness allows by default."""
    cluster.launch(name)
    cluster.wait_healthy(name, _WITHIN_S)


@contextmanager
def _guests(cluster, through):
    """Yields their servers by name. The cluster forgets them, so that it does not expect them to serve its load."""
    client = cluster.client(through)
    embedded = [sys.executable, str(Path(__file__).with_name("embedded.py"))]
    guests = [_start(cluster, through, prefix=embedded)]
    if cluster.database is None:
        guests.append(_start(cluster, through, flags=["--learner-mode", "standby"], learner=True))
    for guest in guests:
        del cluster.members[guest.name]
    try:
        yield {guest.name: guest.server for guest in guests}
        for id in [guest.id for guest in guests] if cluster.database is None else ():
            wait_for(
                "it is removed", lambda id=id: all(id != m.ID for m in client.members()) or not client.member_remove(id)
            )
    except BaseException as error:
        error.add_note("\n".join(f"--- log of {guest.name}\n{guest.server.log_tail()}" for guest in guests))
        raise
    finally:
        for guest in guests:
            guest.server.kill()


def _start(cluster, through, *, prefix=(), flags=(), learner=False):
    if cluster.database is None:
        member = cluster.add(through=through, learner=learner, flags=["--initial-cluster-state", "existing", *flags])
        member.line = cluster.line()
    else:
        member = cluster.describe()
    member.prefix = prefix
    cluster.launch(member.name)
    client = cluster.client(through)
    wait_for(f"{member.name} has joined", lambda: any(each.name == member.name for each in client.members()), _WITHIN_S)
    return member


def _encryption(*words, check=True):
    command = [sys.executable, "-m", "trimaran", "encryption", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, env=child_environment(), check=check)


def _ask(cluster, command):
    flags = ["-w", "json", "--endpoints", ",".join(member.server.url for member in cluster.members.values())]
    if cluster.combination.client_tls:
        authority = cluster.directory / "authority.pem"
        authority.write_bytes(cluster.credentials.authority)
        flags += ["--cacert", authority]
    if cluster.combination.features.auth:
        flags += ["--user", "root:soak"]
    result = _encryption(command, *flags, check=False)
    assert "Traceback" not in result.stderr, result.stderr
    return result


def _wait_for_success(cluster, command, names):
    """Repeats the command, as an operator does until all members are back. Returns its output."""

    def succeeded():
        result = _ask(cluster, command)
        output = json.loads(result.stdout) if result.returncode == 0 else {"members": []}
        return output if sorted(each["name"] for each in output["members"]) == sorted(names) else None

    return wait_for(f"`encryption {command}` succeeds for {names}", succeeded, _WITHIN_S)
