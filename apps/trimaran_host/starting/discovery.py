"""Finds the members of a new cluster without --initial-cluster: in another etcd or trimaran cluster, or in DNS.

Used only at a member's first start; later the data directory has the members.
Source: etcd server/etcdserver/api/v3discovery (keys), client/pkg/srv and server/embed/config.go (records), behaviour.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import urlsplit

import trio

from trimaran.backoff import Backoff
from trimaran.hooks.log import Logger
from trimaran.node import ConfigError, NodeConfig, initial_member_id, read_identity

if TYPE_CHECKING:
    from trimaran_client.client import Client
    from trimaran_client.remote.connecting import connect

_REGISTRY = "/_etcd/registry"
_RETRY_S = 2.0
_RETRY_S_MAX = 60.0
_FLAG = "discovery_"


class Discovery(NamedTuple):
    """The flag values, keyed by name without `discovery-`."""

    flags: Mapping[str, Any]

    @staticmethod
    def of(flags: Mapping[str, Any]) -> Discovery:
        """Raises ConfigError for flags that contradict each other."""
        found = {name.removeprefix(_FLAG): value for name, value in flags.items() if name.startswith(_FLAG)}
        ways = {
            "--initial-cluster": flags["initial_cluster"],
            "--discovery-endpoints": found["endpoints"],
            "--discovery-srv": found["srv"],
        }
        given = [flag for flag, value in ways.items() if value]
        if len(given) > 1:
            raise ConfigError(f"{' and '.join(given)} each set the initial members: use only one of them")
        if bool(found["endpoints"]) != bool(found["token"]):
            raise ConfigError("--discovery-endpoints and --discovery-token must be set together")
        return Discovery(found)

    async def settled(self, config: NodeConfig, log: Logger) -> NodeConfig:
        """The configuration with the members that were found; unchanged if discovery is not used or was done before.

        Waits until all members have registered. Raises ConfigError if the cluster is already full.
        """
        flags = self.flags
        if not (flags["endpoints"] or flags["srv"]) or read_identity(config.data_dir) is not None:
            return config
        if flags["srv"]:
            members = await trio.to_thread.run_sync(partial(in_dns, config, flags["srv"], flags["srv_name"], log))
            found = replace(config, initial_cluster=",".join(members))
        else:
            members = await self._register(config, log)
            found = replace(config, initial_cluster=",".join(members), initial_cluster_token=flags["token"])
        log.info("members_found", initial_cluster=found.initial_cluster)
        return found

    async def _register(self, config: NodeConfig, log: Logger) -> Sequence[str]:
        from trimaran.api.errors import ApiError

        backoff = Backoff(_RETRY_S, _RETRY_S_MAX)
        async with self._client() as client:
            while True:
                try:
                    return await register(client, config, self.flags["token"])
                except ApiError as error:
                    wait_s = backoff.next_wait()
                    log.warning("discovery_failed", error=error.text, again_in_s=wait_s)
                await trio.sleep(wait_s)

    def _client(self) -> connect:
        from trimaran_client.remote.connecting import EtcdctlConnection
        from trimaran_client.remote.settings import KEEPALIVE_S_MIN

        flags = self.flags
        name, _, password = flags["user"].partition(":")
        secure = flags["cacert"] or flags["cert"] or not flags["insecure_transport"]
        endpoints = [each.strip() for each in flags["endpoints"].split(",") if each.strip()]
        try:
            return EtcdctlConnection(
                [each if "://" in each or not secure else f"https://{each}" for each in endpoints],
                user=name,
                password=flags["password"] or password,
                ca_file=flags["cacert"] or None,
                cert_file=flags["cert"] or None,
                key_file=flags["key"] or None,
                verify=not flags["insecure_skip_tls_verify"],
                dial_timeout_s=flags["dial_timeout"],
                timeout_s=flags["request_timeout"],
                keepalive_interval_s=max(flags["keepalive_time"], KEEPALIVE_S_MIN),
                keepalive_timeout_s=flags["keepalive_timeout"],
            )
        except (ValueError, OSError) as error:
            raise ConfigError(f"cannot use --discovery-endpoints: {error}") from error


async def register(client: Client, config: NodeConfig, token: str) -> Sequence[str]:
    """Add this member to the list of `token`, and wait until it is full: NAME=URL, oldest first. Raises ApiError."""
    prefix = f"{_REGISTRY}/{token}"
    size = await client.get(f"{prefix}/_config/size")
    if size is None or not size.value.isdigit() or not int(size.value):
        raise ConfigError(
            f"the discovery service has no cluster size for --discovery-token {token}: "
            f"set it first, for example with `etcdctl put {prefix}/_config/size 3`"
        )
    urls = list(config.initial_advertise_peer_urls)
    own_key = f"{prefix}/members/{initial_member_id(replace(config, initial_cluster_token=token)):x}".encode()
    own = ",".join(f"{config.name}={url}" for url in urls)
    async with client.watch_prefix(f"{prefix}/members/") as changes:
        before = await _listed(client, prefix, int(size.value))
        if own_key not in before and len(before) >= int(size.value):
            raise ConfigError(f"cluster for --discovery-token {token} already has all {size.value.decode()} members")
        await client.put(own_key, own.encode())
        while len(members := await _listed(client, prefix, int(size.value))) < int(size.value):
            await anext(changes)
    if own_key not in members:
        raise ConfigError(f"cluster for --discovery-token {token} already has all {size.value.decode()} members")
    return list(members.values())


async def _listed(client: Client, prefix: str, size: int) -> dict[bytes, str]:
    page = await client.get_prefix(f"{prefix}/members/")
    first = sorted(page.kvs, key=lambda kv: kv.create_revision)[:size]
    return {kv.key: kv.value.decode() for kv in first}


def in_dns(config: NodeConfig, domain: str, suffix: str, log: Logger | None = None) -> Sequence[str]:
    """NAME=URL for each SRV record. Other members get numbers as names. Blocks.

    A failed lookup is only logged if another one finds members. Raises ConfigError.
    """
    own: set[Any] = set()
    for url in config.initial_advertise_peer_urls:
        own |= _addresses(urlsplit(url).hostname, urlsplit(url).port)
    members, others = [], 0
    failures: list[str] = []
    for service, scheme in (("etcd-server-ssl", "https"), ("etcd-server", "http")):
        for host, port in sorted(_records(f"_{service}{'-' if suffix else ''}{suffix}._tcp.{domain}", failures)):
            is_own = bool(own & _addresses(host, port))
            members.append(f"{config.name if is_own else others}={scheme}://{host}:{port}")
            others += not is_own
    if failures and not members:
        raise ConfigError(f"--discovery-srv: cannot look up {'; '.join(failures)}")
    if failures and log is not None:
        log.warning("discovery_lookup_failed", errors=failures)
    if not members:
        raise ConfigError(f"--discovery-srv {domain} has no SRV records _etcd-server-ssl._tcp or _etcd-server._tcp")
    return members


def _records(name: str, failures: list[str]) -> list[tuple[str, int]]:
    """The records of the first name in resolv.conf's search order that has some. Adds to `failures` if none has.

    dnspython's own search ends at the first server failure or empty response; Go's continues.
    """
    import dns.exception
    import dns.name
    import dns.resolver

    try:
        resolver = dns.resolver.get_default_resolver()
        candidates = [dns.name.from_text(name)]
        if not name.endswith("."):
            searched = [dns.name.from_text(name, domain) for domain in resolver.search]
            candidates = candidates + searched if name.count(".") >= (resolver.ndots or 1) else searched + candidates
    except dns.exception.DNSException as error:
        raise ConfigError(f"--discovery-srv: cannot look up {name}: {error}") from error
    failed = []
    for candidate in candidates:
        try:
            return [
                (each.target.to_text(omit_final_dot=True), each.port) for each in resolver.resolve(candidate, "SRV")
            ]
        except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
            continue
        except dns.exception.DNSException as error:
            failed.append(f"{candidate}: {error}")
    failures += failed
    return []


def _addresses(host: str | None, port: int | None) -> set[Any]:
    try:
        return {each[4][:2] for each in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
    except OSError:
        return set()
