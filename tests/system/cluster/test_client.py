"""The client of the fault tests."""

import socket
import threading
from concurrent.futures import Future

import grpc

from tests.system.cluster.client import Client
from tests.system.cluster.history import open_requests
from trimaran.api import messages as pb
from trimaran_h2.frames import FRAME_HEAD, SETTINGS, ErrorCode, goaway_frame


def read_until_error(stream, outcome):
    try:
        outcome.set_result(list(stream))
    except grpc.RpcError as error:
        outcome.set_result(error.code())


def test_stream_that_a_stopping_server_refuses_ends(monkeypatch):
    monkeypatch.setattr("tests.system.cluster.client._OPTIONS", [("grpc.enable_http_proxy", 0)])  # no short timeouts
    ended, outcome = threading.Event(), Future()
    requests = open_requests([pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"the key"))], ended)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = Client(f"127.0.0.1:{listener.getsockname()[1]}", retries=False)
        stream = client.stream("Watch/Watch", requests, pb.WatchResponse)
        threading.Thread(target=read_until_error, args=(stream, outcome), daemon=True).start()
        connection, _ = listener.accept()
    with connection:
        connection.sendall(FRAME_HEAD.pack(SETTINGS, 0, 0))
        received = b""
        while b"the key" not in received:
            received += connection.recv(4096)
        connection.sendall(goaway_frame(0, ErrorCode.NO_ERROR))
        assert outcome.result(20) is grpc.StatusCode.UNAVAILABLE
    ended.set()
    client.close()
