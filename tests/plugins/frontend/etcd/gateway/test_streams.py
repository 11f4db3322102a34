"""Streams over the gateway: watch, lease keepalive, observe and snapshot; most tests run against trimaran and etcd."""

from __future__ import annotations

import base64
import http.client
import json
import socket
from typing import Any

import pytest

from tests.plugins.frontend.etcd.gateway.asking import Response, ask, b64, connect, raw, streaming
from tests.servers import Server


def put(server: Server, key: str, value: str) -> None:
    assert ask(server, "/v3/kv/put", {"key": b64(key), "value": b64(value)}).status == 200


def test_a_watch_confirms_creation_and_then_sends_each_event_immediately(either: Server) -> None:
    with streaming(either, "/v3/watch", {"create_request": {"key": b64("w1"), "prev_kv": True}}) as stream:
        created = stream.next()["result"]
        assert created["created"] is True
        assert "watch_id" not in created
        put(either, "w1", "a")
        [event] = stream.next()["result"]["events"]
        assert "type" not in event  # PUT is the default
        assert base64.b64decode(event["kv"]["value"]) == b"a"
        put(either, "w1", "b")
        [event] = stream.next()["result"]["events"]
        assert base64.b64decode(event["prev_kv"]["value"]) == b"a"
        assert ask(either, "/v3/kv/deleterange", {"key": b64("w1")}).json["deleted"] == "1"
        [event] = stream.next()["result"]["events"]
        assert event["type"] == "DELETE"
        assert "value" not in event["kv"]


def test_a_watch_from_a_past_revision_gets_its_events(either: Server) -> None:
    put(either, "w2", "a")
    [kv] = ask(either, "/v3/kv/range", {"key": b64("w2")}).json["kvs"]
    request = {"createRequest": {"key": b64("w2"), "startRevision": kv["mod_revision"], "filters": ["NODELETE"]}}
    with streaming(either, "/v3/watch", request) as stream:
        assert stream.next()["result"]["created"]
        assert stream.next()["result"]["events"][0]["kv"]["mod_revision"] == kv["mod_revision"]


def test_requests_of_one_stream_are_sent_in_sequence_in_an_open_body(member: Server) -> None:
    """A client creates a watch, asks for progress and cancels on one stream; chunks may end inside a JSON object."""
    with raw(member) as connection:
        connection.sendall(b"POST /v3/watch HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n")
        requests = [
            {"create_request": {"key": b64("w3"), "watch_id": "7"}},
            {"create_request": {"key": b64('w"{}'), "watch_id": "8"}},
            {"cancel_request": {"watch_id": "7"}},
        ]
        body = "".join(json.dumps(request) for request in requests).encode()
        for at in range(0, len(body), 7):
            piece = body[at : at + 7]
            connection.sendall(b"%x\r\n%s\r\n" % (len(piece), piece))
        responses = connection.makefile("rb")
        assert responses.readline().startswith(b"HTTP/1.1 200")
        while responses.readline().strip():
            pass
        reported: list[Any] = []
        while len(reported) < 3:
            size = int(responses.readline(), 16)
            reported.append(json.loads(responses.read(size + 2))["result"])
        assert [(response.get("watch_id"), response.get("canceled")) for response in reported] == [
            ("7", None),
            ("8", None),
            ("7", True),
        ]


def test_one_chunk_holds_one_object(member: Server) -> None:
    with raw(member) as connection:
        body = json.dumps({"create_request": {"key": b64("w4")}}).encode()
        connection.sendall(b"POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
        responses = connection.makefile("rb")
        fields = iter(responses.readline, b"\r\n")
        assert b"transfer-encoding: chunked\r\n" in [field.lower() for field in fields]
        chunk = responses.read(int(responses.readline(), 16))
        assert json.loads(chunk)["result"]["created"]
        assert chunk.endswith(b"\n")


def test_a_watch_can_be_ended_from_another_thread_by_its_socket(either: Server) -> None:
    """Patroni does this when it switches to another member; http.client keeps no socket for such a response."""
    connection = connect(either)
    connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": b64("w6")}}))
    response = connection.getresponse()
    assert json.loads(response.readline())["result"]["created"]
    assert response.getheader("connection") is None
    assert connection.sock is not None
    connection.sock.shutdown(socket.SHUT_RDWR)
    # The read ends immediately, or with a reset if the server was faster.
    with pytest.raises((http.client.IncompleteRead, ConnectionResetError)):
        response.read()
    response.close()
    connection.close()


def test_closing_the_connection_ends_the_watch(member: Server) -> None:
    """A waiting lock shows it: its key is deleted when its client disconnects."""
    lease = ask(member, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    other = ask(member, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    held = ask(member, "/v3/lock/lock", {"name": b64("closing"), "lease": lease}).json["key"]
    with streaming(
        member, "/v3/watch", {"create_request": {"key": b64("closing/"), "range_end": b64("closing0")}}
    ) as keys:
        keys.next()
        with raw(member) as waiter:
            body = json.dumps({"name": b64("closing"), "lease": other}).encode()
            waiter.sendall(
                b"POST /v3/lock/lock HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body)
            )
            [event] = keys.next()["result"]["events"]
            assert event["kv"]["key"] != held
            waiter.shutdown(socket.SHUT_RDWR)
        [gone] = keys.next()["result"]["events"]
        assert (gone["type"], gone["kv"]["key"]) == ("DELETE", event["kv"]["key"])


def test_a_cancelled_watch_reports_the_reason(either: Server) -> None:
    put(either, "w5", "a")
    last = ask(either, "/v3/kv/put", {"key": b64("w5"), "value": b64("b")}).json["header"]["revision"]
    assert ask(either, "/v3/kv/compaction", {"revision": last}).status == 200
    with streaming(either, "/v3/watch", {"create_request": {"key": b64("w5"), "start_revision": "1"}}) as stream:
        reported = stream.next()["result"]
        if not reported.get("canceled"):
            reported = stream.next()["result"]
        assert reported["canceled"] is True
        assert reported["compact_revision"] == last


def test_keepalive_responds_to_each_request_and_ends_with_the_body(either: Server) -> None:
    lease = ask(either, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    body = json.dumps({"ID": lease}) * 3 + json.dumps({"ID": "1"})
    response = ask(either, "/v3/lease/keepalive", body)
    results = [json.loads(line)["result"] for line in response.body.splitlines()]
    assert [result.get("TTL") for result in results] == ["60", "60", "60", None]


def test_observe_reports_each_leader(either: Server) -> None:
    lease = ask(either, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    won = ask(either, "/v3/election/campaign", {"name": b64("ob"), "lease": lease, "value": b64("one")}).json["leader"]
    with streaming(either, "/v3/election/observe", {"name": b64("ob")}) as stream:
        assert base64.b64decode(stream.next()["result"]["kv"]["value"]) == b"one"
        assert ask(either, "/v3/election/proclaim", {"leader": won, "value": b64("two")}).status == 200
        assert base64.b64decode(stream.next()["result"]["kv"]["value"]) == b"two"


def test_a_snapshot_arrives_complete(either: Server) -> None:
    with streaming(either, "/v3/maintenance/snapshot", {}) as stream:
        parts = [part["result"] for part in stream.rest()]
    size = sum(len(base64.b64decode(part.get("blob", ""))) for part in parts)
    assert size > 10_000
    assert "remaining_bytes" not in parts[-1]


@pytest.mark.parametrize(
    ("path", "body"),
    [("watch", '{"create_request":'), ("watch", "[1]"), ("watch", "5"), ("lease/keepalive", '{"ID":"x"}')],
)
def test_a_body_that_is_not_a_stream_of_objects_is_an_error(member: Server, path: str, body: str) -> None:
    response = ask(member, f"/v3/{path}", body)
    assert (response.status, set(response.json["error"]), response.json["error"]["code"]) == (
        400,
        {"code", "message"},
        3,
    )


def test_an_error_after_the_first_responses_ends_the_stream_with_an_object(member: Server) -> None:
    lease = ask(member, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    response: Response = ask(member, "/v3/lease/keepalive", json.dumps({"ID": lease}) + '{"ID":true}')
    first, *rest = [json.loads(line) for line in response.body.splitlines()]
    if "error" in first:  # both requests came in one turn of the loop: no response had been sent yet
        assert response.status == 400
    else:
        assert response.status == 200
        assert rest[-1]["error"]["code"] == 3
