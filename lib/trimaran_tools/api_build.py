"""Generates descriptors.binpb and messages.pyi from the .proto files: `python -m trimaran_tools.api_build`.

Run it after changing a .proto file and commit both results. Needs grpcio-tools and mypy-protobuf.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorSet

from trimaran import api
from trimaran.disk.listing import matching
from trimaran_tools.api_stub import stub_text

_API = Path(api.__file__).parent
#: Imports in .proto files are relative to this folder, so that the file names are unique.
_ROOT = _API.parent.parent


def file_set(root: Path = _ROOT) -> FileDescriptorSet:
    """Compile the .proto files below `root`, including comments.

    Raises RuntimeError if protoc fails; its message is on stderr.
    """
    from grpc_tools import protoc

    sources = sorted(str(path.relative_to(root)) for path in matching(root / "trimaran/api/proto", "*.proto"))
    with tempfile.TemporaryDirectory() as directory:
        out = Path(directory, "set.binpb")
        flags = ["--include_imports", "--include_source_info", f"--descriptor_set_out={out}"]
        status = protoc.main(["protoc", f"--proto_path={root}", *flags, *sources])
        if status:
            raise RuntimeError(f"protoc exited with status {status} on {', '.join(sources)}")
        return FileDescriptorSet.FromString(out.read_bytes())


def without_comments(files: FileDescriptorSet) -> bytes:
    bare = FileDescriptorSet()
    bare.CopyFrom(files)
    for file in bare.file:
        file.ClearField("source_code_info")
    return bare.SerializeToString(deterministic=True)


def main(target: Path = _API) -> None:
    files = file_set()
    (target / "descriptors.binpb").write_bytes(without_comments(files))
    (target / "messages.pyi").write_text(stub_text(files), encoding="utf-8")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:2]))
