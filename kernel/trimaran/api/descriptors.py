"""The descriptor pool: the .proto files in the form that protobuf uses.

Owns the private pool for all messages of trimaran. It is private because importing two packages that register the same
file or full name in the default pool fails, and `etcd3` and `aetcd` register `etcdserverpb` there. There is no
generated `_pb2` module, because each one needs protobuf releases close to its protoc; a serialized FileDescriptorSet
does not.
Invariant: descriptors.binpb is the result of `python -m trimaran_tools.api_build` for proto/*.proto (a test checks this).
"""

from __future__ import annotations

from pathlib import Path

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool

SET_PATH = Path(__file__).with_name("descriptors.binpb")


#: The compiled .proto files; each comes after those it imports.
FILE_SET = FileDescriptorSet.FromString(SET_PATH.read_bytes())
POOL = DescriptorPool()


def _load() -> list[FileDescriptor]:
    for file in FILE_SET.file:
        POOL.AddSerializedFile(file.SerializeToString())
    return [POOL.FindFileByName(file.name) for file in FILE_SET.file]


#: The same files, as descriptors in the pool.
FILES = tuple(_load())
