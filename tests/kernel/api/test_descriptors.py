"""The committed descriptors match the .proto text, and that text matches etcd's."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
)

from trimaran.api import descriptors
from trimaran_tools import api_stub as stub

_TYPES = {number: name.removeprefix("TYPE_").lower() for name, number in FieldDescriptorProto.Type.items()}


def _message(prefix: str, message: DescriptorProto) -> Iterator[str]:
    name = prefix + message.name
    yield f"message {name}"
    for field in message.field:
        kind = field.type_name[1:] or _TYPES[field.type]
        many = "repeated " if field.label == FieldDescriptorProto.LABEL_REPEATED else ""
        oneof = f" oneof {message.oneof_decl[field.oneof_index].name}" if field.HasField("oneof_index") else ""
        yield f"field {name}.{field.name} {field.number} {many}{kind}{oneof}"
    for enum in message.enum_type:
        yield from _enum(f"{name}.", enum)
    for nested in message.nested_type:
        yield from _message(f"{name}.", nested)


def _enum(prefix: str, enum: EnumDescriptorProto) -> Iterator[str]:
    return (f"value {prefix}{enum.name}.{value.name} {value.number}" for value in enum.value)


def _rpcs(file: FileDescriptorProto) -> Iterator[str]:
    for service in file.service:
        for method in service.method:
            sent = "stream " * method.client_streaming + method.input_type[1:]
            got = "stream " * method.server_streaming + method.output_type[1:]
            yield f"rpc {file.package}.{service.name}.{method.name} {sent} -> {got}"


def _declarations(files: FileDescriptorSet) -> Iterator[str]:
    for file in files.file:
        for message in file.message_type:
            yield from _message(f"{file.package}.", message)
        for enum in file.enum_type:
            yield from _enum(f"{file.package}.", enum)
        yield from _rpcs(file)


#: trimaran's additions; their field numbers begin at 1000, and etcd's clients ignore them.
BEYOND_ETCD = {
    "message etcdserverpb.LearnerPolicy",
    "field etcdserverpb.Member.learnerPolicy 1001 etcdserverpb.LearnerPolicy",
    "field etcdserverpb.ResponseHeader.token_base 1001 int64",
    "field etcdserverpb.Member.published 1002 bool",
    "field etcdserverpb.Member.incarnation 1003 uint64",
    "field etcdserverpb.LeaseCheckpoint.deadline 1000 bytes",
    "field etcdserverpb.LearnerPolicy.mode 1 etcdserverpb.LearnerPolicy.Mode",
    "field etcdserverpb.LearnerPolicy.lagMax 2 int64",
    "field etcdserverpb.LearnerPolicy.waitMs 3 int64",
    "value etcdserverpb.LearnerPolicy.Mode.MANUAL 0",
    "value etcdserverpb.LearnerPolicy.Mode.AUTO_PROMOTE 1",
    "value etcdserverpb.LearnerPolicy.Mode.STANDBY 2",
    "value etcdserverpb.LearnerPolicy.Mode.READ_ONLY 3",
}


def test_declarations_match_etcd_exactly() -> None:
    """etcd 3.7 api/*/*.proto, v3lock.proto, v3election.proto; grpc health/v1/health.proto."""
    golden = Path(__file__).with_name("etcd_3_7_wire.txt").read_text(encoding="utf-8").splitlines()
    etcds = FileDescriptorSet(file=[file for file in descriptors.FILE_SET.file if file.package != "trimaran"])
    declared = set(_declarations(etcds))
    assert declared - set(golden[1:]) == BEYOND_ETCD
    assert not set(golden[1:]) - declared


def test_descriptor_set_and_stub_match_the_proto_files(tmp_path: Path) -> None:
    pytest.importorskip("grpc_tools", reason="needs protoc (grpcio-tools)")
    pytest.importorskip("mypy_protobuf", reason="needs mypy-protobuf")
    from trimaran_tools import api_build as build

    build.main(tmp_path)
    rebuilt = FileDescriptorSet.FromString((tmp_path / "descriptors.binpb").read_bytes())
    # Compared as messages: releases of protoc may order the bytes of one file differently.
    assert rebuilt == descriptors.FILE_SET, "run `python -m trimaran_tools.api_build`"
    committed = descriptors.SET_PATH.with_name("messages.pyi").read_text(encoding="utf-8")
    assert (tmp_path / "messages.pyi").read_text(encoding="utf-8") == committed, (
        "run `python -m trimaran_tools.api_build`"
    )


def test_protoc_failure_names_the_sources(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("grpc_tools", reason="needs protoc (grpcio-tools)")
    from trimaran_tools import api_build as build

    bad = tmp_path / "trimaran/api/proto/bad.proto"
    bad.parent.mkdir(parents=True)
    bad.write_text('syntax = "proto3"; message M { Missing m = 1; }', encoding="utf-8")
    with pytest.raises(RuntimeError, match=r"trimaran/api/proto/bad\.proto"):
        build.file_set(tmp_path)
    assert "Missing" in capfd.readouterr().err


def test_messages_use_a_private_descriptor_pool() -> None:
    from google.protobuf.descriptor_pool import Default

    assert descriptors.POOL is not Default()
    with pytest.raises(KeyError):
        Default().FindFileByName(descriptors.FILES[0].name)


def test_stub_merges_files_and_keeps_their_comments() -> None:
    pytest.importorskip("mypy_protobuf", reason="needs mypy-protobuf")
    files = FileDescriptorSet()
    files.file.add(name="a.proto", package="a").message_type.add(name="A")
    second = files.file.add(name="b.proto", package="b")
    second.message_type.add(name="B").field.add(name="a", number=1, type="TYPE_MESSAGE", type_name=".a.A")
    second.source_code_info.location.add(path=[4, 0], leading_comments=" About B.")
    classes = {node.name: node for node in ast.parse(stub.stub_text(files)).body if isinstance(node, ast.ClassDef)}
    assert {name: ast.get_docstring(node) for name, node in classes.items()} == {"A": None, "B": "About B."}
