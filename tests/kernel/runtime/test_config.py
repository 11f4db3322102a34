"""The error for an invalid setting contains its name, its value and what would be valid."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from trimaran.hooks.frontend import TlsFiles
from trimaran.member.base.config import QUOTA_BYTES
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.runtime.cluster.initial_cluster import checked_initial_cluster
from trimaran_host.embedded.trio_node import make_config


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"heartbeat_interval_s": 0}, "--heartbeat-interval is 0 ms"),
        ({"election_timeout_s": 0.4}, "--election-timeout is 400 ms, less than five heartbeats of 100 ms"),
        ({"election_timeout_s": 51.0}, "the maximum is 50000"),
        ({"max_txn_ops": 0}, "--max-txn-ops is 0"),
        ({"snapshot_count": -1}, "--snapshot-count is -1"),
        ({"auto_compaction_retention": -1}, "--auto-compaction-retention is -1"),
        ({"listen_client_urls": ["ftp://x"]}, "--listen-client-urls has 'ftp://x'; its scheme must be one of http"),
        ({"listen_client_urls": ["https://x"]}, "needs --cert-file and --key-file"),
        ({"client_tls": TlsFiles("c", "k", "", True)}, "--client-cert-auth needs --trusted-ca-file"),
        ({"initial_cluster": "default"}, "--initial-cluster has 'default'; write name=peer-url"),
        ({"initial_cluster": "default=http://localhost:2380,b=http://x:1"}, "--listen-peer-urls is required"),
        (
            {"initial_cluster": "default=http://localhost:2380,b=localhost:1", "listen_peer_urls": ["http://x:1"]},
            "--initial-cluster, at b, has 'localhost:1'",
        ),
        ({"listen_peer_urls": ["localhost:2380"]}, "--listen-peer-urls has 'localhost:2380'; write scheme://host:port"),
        ({"listen_peer_urls": ["ftp://localhost:2380"]}, "where the scheme names a peer transport"),
        ({"initial_advertise_peer_urls": ["http://localhost:2380/x"]}, "with a path: write only scheme://host:port"),
        ({"initial_cluster_state": "old"}, "--initial-cluster-state is 'old'; it must be new, existing or auto"),
        ({"max_learners": 0}, "--max-learners is 0"),
        ({"corrupt_check_time_s": -1}, "--corrupt-check-time is -1; it must not be negative"),
    ],
)
def test_invalid_setting_is_reported(settings: dict[str, Any], expected: str) -> None:
    with pytest.raises(ConfigError, match=expected.replace("(", r"\(")):
        NodeConfig(**settings)


def test_a_quota_of_0_is_etcds_default_and_a_negative_one_is_none() -> None:
    assert NodeConfig().member().quota_bytes == QUOTA_BYTES
    assert NodeConfig(quota_backend_bytes=-1).member().quota_bytes == -1


def test_the_initial_cluster_may_name_this_member_alone() -> None:
    config = NodeConfig(initial_cluster="default=http://localhost:2380")
    assert config.initial_peer_urls() == {"default": ["http://localhost:2380"]}


@pytest.mark.parametrize("slashed", ["listen_peer_urls", "initial_advertise_peer_urls", "initial_cluster"])
def test_trailing_slash_of_a_peer_url_is_ignored(slashed: str) -> None:
    url = "http://127.0.0.1:2380"
    settings = {"listen_peer_urls": url, "initial_advertise_peer_urls": url, "initial_cluster": f"default={url}"}
    settings[slashed] += "/"
    [checked] = trio.run(checked_initial_cluster, make_config(settings))["default"]
    assert checked.removesuffix("/") == url


def test_embedded_node_accepts_urls_as_one_string() -> None:
    config = make_config({"listen_client_urls": "http://127.0.0.1:1, http://[::1]:1", "data_dir": "d"})
    assert config.listen_client_urls == ("http://127.0.0.1:1", "http://[::1]:1")
