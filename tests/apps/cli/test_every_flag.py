"""A real server runs with each value of each choice flag and each boolean flag of `trimaran serve`.

The values come from the command's own definition, so a new flag is covered without a change here. A flag that only takes
effect with peers, certificates or another service has a scenario in SCENARIOS; any other runs on a single member.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import click
import pytest
import trustme

from tests import servers
from tests.lib.server.metrics.scraping import scrape
from tests.plugins.transport.certificates import member_files
from tests.servers import Server, free_port, running, trimaran
from tests.system.cluster.harness import wait_for
from trimaran import connect_blocking, errors
from trimaran.api.errors import LearnerNotReady
from trimaran_cli.serve import serve
from trimaran_client.blocking import BlockingRemoteClient
from trimaran_settings.syntax import parse_duration

pytestmark = pytest.mark.long


def spellings(option: click.Parameter) -> dict[object, str]:
    """Each value of a choice or boolean flag, with the argument that selects it."""
    if option.type.name.startswith("["):
        return {choice: f"{option.opts[0]}={choice}" for choice in option.type.name.strip("[]").split("|")}
    if isinstance(option.type, click.types.BoolParamType):
        return dict(zip((True, False), [option.opts[0], *option.secondary_opts], strict=False))
    return {}


def other_numbers() -> Iterator[str]:
    """Each numeric flag with a value other than its default."""
    for option in serve.params:
        if option.type.name == "duration":
            yield f"{option.opts[0]}={(parse_duration(option.default or '0s') or 30) + 0.5}s"
        elif option.type.name in ("integer", "milliseconds", "seconds"):
            yield f"{option.opts[0]}={2 * option.default if option.default else 500_000}"


FLAGS = [(option, value, flag) for option in serve.params for value, flag in spellings(option).items()]
DEFAULTS = [flag for option, value, flag in FLAGS if value == option.default]
#: {argument: name of its option}
OTHERS = {flag: option.name for option, value, flag in FLAGS if value != option.default}


def exercise(server: Server) -> None:
    """Write, read, watch, hold a lease and compact; then check that /metrics counted the write."""
    with connect_blocking(server.url, tls=server.tls) as client:
        revision = client.put("key", b"value", lease=client.lease_grant(600).id).revision
        assert client.get("key").value == b"value"
        with client.watch("key", start_revision=revision) as watch:
            assert next(iter(watch))
        client.compact(revision)
    metrics = scrape(server.url, server.tls)
    assert metrics["grpc_server_handled_total"].value(grpc_method="Put", grpc_code="OK") == 1
    if "--metrics=extensive" in server.command:
        assert metrics["grpc_server_handling_seconds"].value(grpc_method="Put") == 1
    else:
        assert "grpc_server_handling_seconds" not in metrics


def unverified() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def certificate_flags(directory: Path, prefix: str = "") -> tuple[list[str], ssl.SSLContext]:
    """The flags for a certificate of a new CA, and a client context that presents the same certificate."""
    files = member_files(directory / "certificates", trustme.CA(), "127.0.0.1", "localhost")
    context = ssl.create_default_context(cafile=files.trusted_ca_file)
    context.load_cert_chain(files.cert_file, files.key_file)
    paths = {"cert-file": files.cert_file, "key-file": files.key_file, "trusted-ca-file": files.trusted_ca_file}
    return [f"--{prefix}{name}={path}" for name, path in paths.items()], context


def peer_urls(*names: str, scheme: str = "http") -> dict[str, str]:
    return {name: f"{scheme}://127.0.0.1:{free_port()}" for name in names}


def member(directory: Path, name: str, peers: dict[str, str], *flags: str) -> Server:
    cluster = ",".join(f"{each}={url}" for each, url in peers.items())
    urls = [f"--listen-peer-urls={peers[name]}", f"--initial-advertise-peer-urls={peers[name]}"]
    return trimaran(directory / name, f"--name={name}", f"--initial-cluster={cluster}", *urls, *flags)


# --- scenarios


def alone(directory: Path, *flags: str, tls: ssl.SSLContext | None = None) -> None:
    with running(trimaran(directory, *flags, tls=tls)) as server:
        exercise(server)


def with_client_certificates(directory: Path, flag: str) -> None:
    flags, context = certificate_flags(directory)
    alone(directory, flag, *flags, tls=context)


def with_a_self_signed_certificate(directory: Path, flag: str) -> None:
    alone(directory, flag, tls=unverified())


def with_compaction(directory: Path, flag: str) -> None:
    alone(directory, flag, "--auto-compaction-retention=1000")


def in_a_pair(directory: Path, *flags: str, scheme: str = "http") -> None:
    peers = peer_urls("a", "b", scheme=scheme)
    servers = [member(directory, name, peers, *flags) for name in peers]
    with ExitStack() as stack:
        for server in servers:
            server.launch()
            stack.callback(server.stop)
        for server in servers:
            server.wait_healthy()
        for server in servers:
            exercise(server)


def with_peer_certificates(directory: Path, flag: str) -> None:
    in_a_pair(directory, flag, *certificate_flags(directory, "peer-")[0], scheme="https")


def with_self_signed_peer_certificates(directory: Path, flag: str) -> None:
    in_a_pair(directory, flag, scheme="https")


def as_a_learner(directory: Path, flag: str) -> None:
    """The member joins a running cluster, and is promoted: automatically if its mode says so, and by hand otherwise."""
    peers = peer_urls("a", "b")
    learner = member(directory, "b", peers, "--initial-cluster-state=existing", "--learner-promote-wait=100ms", flag)
    first = member(directory, "a", {"a": peers["a"]}, flag.replace("=existing", "=new"))
    with running(first), connect_blocking(first.url) as client:
        added = client.cluster.add([peers["b"]], learner=True).member
        with running(learner), connect_blocking(learner.url) as own:
            if flag not in ("--learner-mode=auto-promote", "--initial-cluster-state=auto"):
                wait_for("the learner catches up", lambda: promoted(client, added.id))
            wait_for("the learner is a voter", lambda: not own.maintenance.status().is_learner)
            exercise(learner)


def promoted(client: BlockingRemoteClient, member_id: int) -> bool:
    try:
        client.cluster.promote(member_id)
    except LearnerNotReady:
        return False
    return True


def after_a_restart(directory: Path, flag: str) -> None:
    alone(directory)
    alone(directory, flag)


def with_discovery_over_tls(directory: Path, flag: str) -> None:
    flags, context = certificate_flags(directory)
    with running(trimaran(directory / "registry", *flags[:2], tls=context)) as registry:
        with connect_blocking(registry.url, tls=context) as client:
            client.put("/_etcd/registry/new/_config/size", b"1")
        if flag == "--discovery-insecure-skip-tls-verify":
            access = [f"--discovery-endpoints={registry.url}"]
        else:
            authority = flags[2].partition("=")[2]
            access = [f"--discovery-endpoints={registry.address}", f"--discovery-cacert={authority}"]
        alone(directory / "member", flag, "--discovery-token=new", *access)


def with_a_collector(directory: Path, flag: str) -> None:
    pytest.importorskip("opentelemetry.sdk", reason="OpenTelemetry is not installed (the extra otel)")
    from tests.lib.server.metrics.collector import Collector

    with Collector() as collector:
        address = f"--distributed-tracing-address=127.0.0.1:{collector.port}"
        alone(directory, flag, address, "--distributed-tracing-sampling-rate=1000000")
        assert bool(collector.requests) == (flag == "--enable-distributed-tracing")


def with_a_policy_for_anyone(folder: Path, flag: str) -> None:
    """The flag overrides the policy."""
    policy = folder / "policy.toml"
    policy.write_text('[roles.all]\nanonymous = true\nallow = [{ prefix = "", access = "readwrite" }]')
    server = servers.trimaran(folder, flag, "--authorization=policy", f"--policy-file={policy}")
    with servers.running(server), connect_blocking(server.url) as client, pytest.raises(errors.UserEmpty):
        client.put("k", b"v")


SCENARIOS: dict[str, Callable[[Path, str], None]] = {
    "auto_compaction_mode": with_compaction,
    "auto_tls": with_a_self_signed_certificate,
    "backup_restore": lambda folder, flag: alone(folder, flag, f"--backup-url={folder}"),
    "client_cert_auth": with_client_certificates,
    "client_cert_optional": with_a_policy_for_anyone,
    "discovery_insecure_skip_tls_verify": with_discovery_over_tls,
    "discovery_insecure_transport": with_discovery_over_tls,
    "enable_distributed_tracing": with_a_collector,
    "force_new_cluster": after_a_restart,
    "initial_cluster_state": as_a_learner,
    "initial_corrupt_check": in_a_pair,
    "initial_election_tick_advance": in_a_pair,
    "learner_mode": as_a_learner,
    "peer_auto_tls": with_self_signed_peer_certificates,
    "peer_client_cert_auth": with_peer_certificates,
    "peer_skip_client_san_verification": with_peer_certificates,
    "pre_vote": in_a_pair,
    "strict_reconfig_check": as_a_learner,
}


@pytest.mark.parametrize("flag", OTHERS)
def test_server_works_with_a_value_other_than_the_default(flag: str, tmp_path: Path) -> None:
    SCENARIOS.get(OTHERS[flag], alone)(tmp_path, flag)


def test_server_works_with_all_defaults_spelled_out(tmp_path: Path) -> None:
    in_a_pair(tmp_path, *DEFAULTS)


def test_server_works_with_other_numbers(tmp_path: Path) -> None:
    """Compiled code checks types at run time: a float where an int is declared fails only there."""
    flags = list(other_numbers())
    assert {"--heartbeat-interval=200", "--corrupt-check-time=3600.5s", "--max-txn-ops=256"} <= set(flags)
    (tmp_path / "backup").mkdir()
    in_a_pair(tmp_path, *flags, f"--backup-url={tmp_path / 'backup'}")


def test_every_scenario_belongs_to_a_flag() -> None:
    assert set(SCENARIOS) <= set(OTHERS.values())
    assert {"--metrics=basic", "--metrics=extensive", "--no-pre-vote"} <= set(OTHERS)
    assert "--pre-vote" in DEFAULTS
