"""Every row of the table of RPCs, on every way into real nodes: each takes the same path through the pipeline."""

from __future__ import annotations

import http.client
import json
from collections import Counter
from contextlib import closing

import grpc
import pytest
import trio
from google.protobuf.any_pb2 import Any
from google.protobuf.json_format import MessageToDict

import trimaran
from tests.lib.server.services.access_table import OPEN, TABLE
from tests.plugins.order.server import one_postgres
from trimaran.api import errors, needs
from trimaran.api.call import Access
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran.api.services import RPCS, SPECS
from trimaran.api.ttl_lease import is_ttl_lease
from trimaran.hooks.policy import Action, AdmissionCheck, Outcome, Verb, allow, deny
from trimaran.hooks.services import ServiceMethod, ServicesPlugin
from trimaran_client.embedded.task_calls import LocalStreamCall, LocalUnaryCall
from trimaran_console.read_only import READS
from trimaran_etcd.gateway import routes

WATCH = "/etcdserverpb.Watch/Watch"
GUARDED = [
    (path, request)
    for path, request, access in TABLE
    if access != OPEN and not path.endswith(("AuthStatus", "/Revoke"))
]


def json_routes():
    return {path: url for url, path in routes.paths().items()}


def over_grpc(address, path, request):
    with grpc.insecure_channel(address) as channel:
        responses = channel.stream_stream(path)(iter([request.SerializeToString()]), timeout=30)
        try:
            return next(responses).decode("latin-1")
        except grpc.RpcError as error:
            return error.details()
        finally:
            responses.cancel()


def over_json(address, path, request, headers):
    with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request("POST", json_routes()[path], json.dumps(MessageToDict(request)), headers)
        return connection.getresponse().readline().decode()


async def embedded(node, path, request):
    rpc, method = RPCS[path], node.methods[path]
    call = (LocalStreamCall if rpc.server_streaming else LocalUnaryCall)(path)
    if rpc.client_streaming:
        method.start(call).on_message(request.SerializeToString())
    else:
        method.start(call, request.SerializeToString())
    try:
        return (await (call.receive() if rpc.server_streaming else call.response())).decode("latin-1")
    except errors.ApiError as error:
        return error.text
    finally:
        call.cancel()


def relay(call, request):
    """A service that makes the request in its message."""
    rpc = RPCS[request.type_url]
    yield from call.request(rpc.request.FromString(request.value))
    return request


RELAY = ServiceMethod("/test.Relay/Relay", Any, relay, access=Access.OPEN)


async def on_every_way(client, path, request):
    """The start of each response or error, by way in."""
    address = client.client_urls[0].removeprefix("http://")
    rpc, remote = RPCS[path], trio.to_thread.run_sync
    texts = {
        "embedded": await embedded(client.node, path, request),
        "gRPC": await remote(over_grpc, address, path, request),
    }
    if SPECS[path].routes:
        texts["JSON"] = await remote(over_json, address, path, request, {})
        texts["console"] = await remote(over_json, address, path, request, {"origin": f"http://{address}"})
    if SPECS[path].is_builtin and not rpc.client_streaming and not rpc.server_streaming:
        texts["service"] = await remote(
            over_grpc, address, RELAY.path, Any(type_url=path, value=request.SerializeToString())
        )
    return texts


def opened(events, **settings):
    relaying = ServicesPlugin("relay", "", lambda _: [RELAY])
    return trimaran.open_node(
        listen_client_urls="http://127.0.0.1:0", observers=[events.extend], services=[relaying], **settings
    )


async def try_everything(settings):
    events, made = [], 0
    async with opened(
        events, authorization=[lambda _principal, _action: deny("nothing is allowed"), "rbac"], **settings
    ) as client:
        for path, request in GUARDED:
            texts = await on_every_way(client, path, request)
            made += len(texts) + ("service" in texts)  # the service's own call is denied too
            assert errors.PermissionDenied.text in texts.pop("embedded"), path
            assert all(errors.UserEmpty.text in text for text in texts.values()), (path, texts)
        assert client.node.member.store.revision == 1
        with closing(
            http.client.HTTPConnection(client.client_urls[0].removeprefix("http://"), timeout=30)
        ) as connection:
            await trio.to_thread.run_sync(connection.request, "GET", "/readyz")
            assert (await trio.to_thread.run_sync(connection.getresponse)).status == 200
    denials = [event for event in events if event.outcome is Outcome.DENIED]
    assert len(denials) == made
    assert {event.reason for event in denials} == {"nothing is allowed"}


def test_every_row_is_admitted_or_served_and_observed_alike_on_every_way(tmp_path):
    """The admission check rejects all that it sees, so no request changes anything."""

    async def main(events):
        reject = AdmissionCheck(lambda _: "not today", inline=True, every_request=True)
        settings = {"authorization": [lambda _principal, _action: allow()], "admission": [reject]}
        async with opened(events, data_dir=tmp_path, plugin_options=CONSOLE, **settings) as client:
            for path, request, _ in TABLE:
                is_admitted = SPECS[path].needs not in (needs.nothing, needs.login, needs.renewal)
                texts = await on_every_way(client, path, request)
                assert {"not today" in text for text in texts.values()} == {is_admitted}, (path, texts)
                ways[path] += len(texts)

    events, ways = [], Counter()
    trio.run(main, events)
    assert set(ways) == set(SPECS)
    # Observers see a put with a TTL as a Put or Txn with its new lease.
    expiring = [event for event in events if any(is_ttl_lease(put.lease) for put in event.request.puts)]
    events = [event for event in events if event not in expiring]
    events += [event._replace(request=event.request._replace(rpc=EXPIRING_PUT)) for event in expiring]
    for path, count in ways.items():
        seen = [
            event
            for event in events
            if event.request.rpc == path and event.request.actions[:1] != [Action(Verb.CALL, WATCH)]
        ]
        assert len(seen) == count, path
        described = Counter((tuple(event.request.actions), event.request.is_write) for event in seen)
        ways_of_a_row = count // sum(row[0] == path for row in TABLE)
        assert all(times % ways_of_a_row == 0 for times in described.values()), (path, described)


def test_denials_of_the_read_only_console_are_observed(tmp_path):
    async def main():
        async with opened(events, data_dir=tmp_path) as client:
            address = client.client_urls[0].removeprefix("http://")
            for path, request, _ in TABLE:
                if SPECS[path].routes and path not in READS:
                    text = await trio.to_thread.run_sync(
                        over_json, address, path, request, {"origin": f"http://{address}"}
                    )
                    refused.extend([path] * ("read-only" in text))

    events, refused = [], []
    trio.run(main)
    denials = [event for event in events if event.outcome is Outcome.DENIED]
    assert [event.request.rpc for event in denials] == refused
    assert (denials[0].plugin, denials[0].request.puts[0].key) == ("console", b"k1")
    assert refused.count("/etcdserverpb.Maintenance/Alarm") == 1, "listing alarms is allowed"


CONSOLE = {"pages.console": {"write": True}}


def test_every_rpc_is_denied_on_every_way_in_with_raft(tmp_path):
    trio.run(try_everything, {"data_dir": tmp_path, "plugin_options": CONSOLE})


@pytest.mark.long
def test_every_rpc_is_denied_on_every_way_in_over_postgresql(tmp_path):
    with one_postgres() as server:
        options = {**CONSOLE, "order.postgresql": {"dsn": server.dsn()}}
        trio.run(try_everything, {"data_dir": tmp_path, "order": "postgresql", "plugin_options": options})
