"""The methods of services plugins have JSON routes, with the checks of the built-in ones."""

import json
from urllib.request import urlopen

import grpc
import pytest
import trio
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory, text_format
from google.protobuf.struct_pb2 import ListValue
from google.protobuf.wrappers_pb2 import BytesValue, Int64Value

import trimaran
from tests.plugins.frontend.etcd.gateway.plugins import documented, node_with
from tests.plugins.pages.console.gateway import Gateway, Refused, b64
from trimaran.api import messages as pb
from trimaran.hooks.pages import PagesPlugin
from trimaran.hooks.services import ServiceMethod, ServicesPlugin
from trimaran_etcd.gateway.mapping import MappingError, form_of, parse
from trimaran_etcd.gateway.routes import SERVICES_PREFIX, paths
from trimaran_etcd.gateway.slices import write_slices

INCREMENT = "services/example.Counter/Increment"
FOLLOW = "services/example.Counter/Follow"


def service(*methods):
    return ServicesPlugin("mine", "for tests", lambda _options: methods)


def echo(_call, request):
    return request


def status_of(gateway, path, headers=None, **request):
    try:
        gateway.call(path, headers, **request)
    except Refused as error:
        return error.status
    return 200


def test_concurrent_calls_of_the_documented_counter_write_one_entry_each(tmp_path):
    async def main():
        settings = {"data_dir": tmp_path, "storage": "memory", "services": [documented("services")]}
        async with trimaran.open_node(**settings) as node:
            counts = []

            async def increment():
                counts.append((await node.call("/example.Counter/Increment", BytesValue(), Int64Value)).value)

            async def last_index():
                status = await node.call("/etcdserverpb.Maintenance/Status", pb.StatusRequest(), pb.StatusResponse)
                return status.raftIndex

            before = await last_index()
            async with trio.open_nursery() as nursery:
                for _ in range(300):
                    nursery.start_soon(increment)
            assert sorted(counts) == list(range(1, 301))
            # The member's own entries, such as the cluster version, may come in between.
            assert 300 <= await last_index() - before <= 310

    trio.run(main)


def test_unary_and_streaming_methods_have_routes(tmp_path):
    with node_with(tmp_path, services=[documented("services")]) as node:
        gateway = Gateway(node.client_urls[0])
        with urlopen(f"{gateway.url}/v3/{FOLLOW}", b"{}", timeout=30) as stream:
            assert json.loads(stream.readline()) == {"result": {}}
            assert gateway.call(INCREMENT) == {"value": "1"}
            assert json.loads(stream.readline()) == {"result": {"value": "1"}}
        assert status_of(gateway, INCREMENT, value=1) == 400
        assert status_of(gateway, "services/example.Counter/Other") == 404


def test_routes_have_the_access_checks_audit_and_size_limit_of_built_in_ones(tmp_path):
    for_root = service(ServiceMethod("/my.Admin/Echo", BytesValue, echo, response=BytesValue))
    settings = {"audit_log": tmp_path / "audit", "max_request_bytes": 4096}
    with node_with(tmp_path, services=[documented("services"), for_root], **settings) as node:
        gateway = Gateway(node.client_urls[0])
        assert status_of(gateway, INCREMENT, value=b64(bytes(530_000))) == 429
        for user in ("root", "alice"):
            gateway.call("auth/user/add", name=user, password="secret")
        gateway.call("auth/user/grant", user="root", role="root")
        gateway.call("auth/enable")
        with pytest.raises(Refused, match="user name is empty"):
            gateway.call(INCREMENT)
        gateway.log_in("alice", "secret")
        assert [status_of(gateway, path) for path in (INCREMENT, "services/my.Admin/Echo")] == [403, 403]
        gateway.log_in("root", "secret")
        assert [status_of(gateway, path) for path in (INCREMENT, "services/my.Admin/Echo")] == [200, 200]
    records = [json.loads(line) for line in (tmp_path / "audit").read_text().splitlines()]
    assert [(each["user"], each["outcome"]) for each in records if "Echo" in each["rpc"]] == [
        ("alice", "denied"),
        ("root", "ok"),
    ]


def test_method_without_a_response_class_has_no_route(tmp_path):
    with node_with(tmp_path, services=[service(ServiceMethod("/my.Old/Echo", BytesValue, echo))]) as node:
        assert node.call("/my.Old/Echo", BytesValue(value=b"a"), BytesValue).value == b"a"
        assert status_of(Gateway(node.client_urls[0]), "services/my.Old/Echo") == 404


def test_plugin_cannot_shadow_a_built_in_route(tmp_path):
    assert not [path for path in paths() if path.startswith(SERVICES_PREFIX)]
    with node_with(
        tmp_path, services=[service(ServiceMethod("/kv/put", BytesValue, echo, response=BytesValue))]
    ) as node:
        Gateway(node.client_urls[0]).put(b"a", b"1")
        assert node.get("a").value == b"1"
    times = service(ServiceMethod("/trimaran.History/Times", BytesValue, echo))
    with pytest.raises(trimaran.PluginError, match="belongs to the kernel"), node_with(tmp_path, services=[times]):
        pass


def test_read_only_console_allows_only_methods_that_cannot_write(tmp_path):
    def put(call, request):
        yield from call.request(pb.PutRequest(key=b"a"))
        return request

    def put_later(call, request):
        call.clean_up(pb.PutRequest(key=b"a"))
        return request

    methods = [
        ServiceMethod(f"/my.Reads/{each.__name__}", BytesValue, each, response=BytesValue, read_only=True)
        for each in (echo, put, put_later)
    ]
    with node_with(tmp_path, services=[documented("services"), service(*methods)], pages=["console"]) as node:
        gateway = Gateway(node.client_urls[0])
        own = {"origin": gateway.url}
        assert [status_of(gateway, f"services{each.path}", own) for each in methods] == [200, 500, 500]
        assert status_of(gateway, INCREMENT, own) == 403
        assert gateway.call(INCREMENT) == {"value": "1"}
        assert node.get("a") is None


def test_method_that_a_page_removed_is_missing_for_scripts(tmp_path):
    class Nothing:
        def __init__(self, _options):
            self.pages, self.methods = {}, {}

    with node_with(tmp_path, services=[documented("services")], pages=[PagesPlugin("none", "", Nothing)]) as node:
        url = node.client_urls[0]
        assert status_of(Gateway(url), INCREMENT, {"origin": url}) == 404
        with grpc.insecure_channel(url.removeprefix("http://")) as channel, pytest.raises(grpc.RpcError) as caught:
            channel.unary_unary("/example.Counter/Increment")(b"", metadata=[("origin", url)], timeout=30)
        assert caught.value.code() == grpc.StatusCode.UNIMPLEMENTED


def test_invalid_response_fails_only_its_call(tmp_path):
    def deep(_call, _request):
        response = inner = ListValue()
        for _ in range(60):
            inner = inner.values.add().list_value
        return response

    methods = [
        ServiceMethod("/my.Bad/Type", BytesValue, echo, response=Int64Value),
        ServiceMethod("/my.Bad/Depth", BytesValue, deep, response=ListValue),
    ]
    with node_with(tmp_path, services=[service(*methods)]) as node:
        gateway = Gateway(node.client_urls[0])
        assert [status_of(gateway, f"services{each.path}") for each in methods] == [500, 500]
        gateway.put(b"a", b"1")


# ---- field types that the etcd API does not use

FILE = """
name: "all.proto" package: "my" syntax: "proto3"
message_type {
  name: "All"
  field { name: "single" number: 1 type: TYPE_FLOAT }
  field { name: "doubles" number: 2 type: TYPE_DOUBLE label: LABEL_REPEATED }
  field { name: "signed" number: 3 type: TYPE_SINT64 }
  field { name: "fixed" number: 4 type: TYPE_FIXED32 }
  field { name: "by_id" number: 5 type: TYPE_MESSAGE type_name: ".my.All.ByIdEntry" label: LABEL_REPEATED }
  field { name: "flags" number: 6 type: TYPE_MESSAGE type_name: ".my.All.FlagsEntry" label: LABEL_REPEATED }
  field { name: "children" number: 7 type: TYPE_MESSAGE type_name: ".my.All" label: LABEL_REPEATED }
  nested_type {
    name: "ByIdEntry" options { map_entry: true }
    field { name: "key" number: 1 type: TYPE_INT64 }
    field { name: "value" number: 2 type: TYPE_MESSAGE type_name: ".my.All" }
  }
  nested_type {
    name: "FlagsEntry" options { map_entry: true }
    field { name: "key" number: 1 type: TYPE_BOOL }
    field { name: "value" number: 2 type: TYPE_BYTES }
  }
}
"""
POOL = descriptor_pool.DescriptorPool()
POOL.Add(text_format.Parse(FILE, descriptor_pb2.FileDescriptorProto()))
All = message_factory.GetMessageClass(POOL.FindMessageTypeByName("my.All"))
SAMPLE = {
    "single": 0.1,
    "doubles": [1.5, 1e300, "Infinity", "-Infinity", "NaN"],
    "signed": "-5",
    "fixed": 7,
    "by_id": {"-1": {"single": "Infinity"}, "2": {}},
    "flags": {"true": "YQ==", "false": ""},
}


@pytest.mark.parametrize("copies", [1, 500], ids=["whole", "in slices"])
def test_every_field_type_is_mapped_as_protobuf_does(copies):
    value, form, pieces = {**SAMPLE, "children": [SAMPLE] * copies}, form_of(All), []
    message = form.read(parse(json.dumps(value).encode()))
    assert json_format.MessageToDict(message, preserving_proto_field_name=True) == value
    list(write_slices(form, message.SerializeToString(), pieces.append))
    assert (len(pieces) > 1) == (copies > 1)
    assert json.loads(b"".join(pieces)) == value


def test_unknown_fields_of_a_long_response_are_omitted():
    pieces, unknown = [], b"\xf8\x01\x01"
    list(write_slices(form_of(All), unknown + All(children=[All(fixed=1)] * 5000).SerializeToString(), pieces.append))
    assert json.loads(b"".join(pieces)) == {"children": [{"fixed": 1}] * 5000}


@pytest.mark.parametrize(
    "body",
    [
        '{"single":1e39}',
        '{"single":true}',
        '{"single":{}}',
        '{"doubles":[1e999]}',
        '{"doubles":[' + "9" * 400 + "]}",
        '{"fixed":-1}',
        '{"by_id":[]}',
        '{"by_id":{"a":{}}}',
        '{"by_id":{"1":null}}',
        '{"by_id":{"1":{},"1.0":{}}}',
        '{"flags":{"yes":""}}',
    ],
    ids=lambda body: body[:30],
)
def test_invalid_value_is_refused(body):
    with pytest.raises(MappingError):
        form_of(All).read(parse(body.encode()))
