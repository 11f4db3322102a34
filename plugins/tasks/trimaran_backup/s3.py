"""An S3 prefix as the destination of an archive. The endpoint and the credentials come from boto3's usual sources."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import cache, partial
from importlib.util import find_spec
from tempfile import TemporaryFile
from typing import Any, BinaryIO, Final

from trimaran_backup.errors import ArchiveError
from trimaran_support.s3 import new_client, reported
from trimaran_support.s3_url import S3Error, S3Url

#: An upload has at most 10,000 parts, each of at least 5 MiB. So a file can have 156 GiB.
PART_BYTES = 16 * 1024 * 1024
#: An attempt at a request fails if the server is silent for this long. boto3 makes five by default.
_SILENCE_S: Final = 10.0


class S3Prefix:
    """Implements destination.Destination."""

    def __init__(self, url: S3Url, client: Callable[[], Any]) -> None:
        self._url = url
        self._client = client

    @staticmethod
    def parse(text: str) -> S3Prefix:
        if find_spec("boto3") is None:
            raise ArchiveError("s3:// URLs need boto3: install the extra s3; see docs/installing.md")
        try:
            url = S3Url.parse(text)
        except S3Error as error:
            raise ArchiveError(str(error)) from error
        return S3Prefix(
            url if url.is_prefix else url._replace(key=url.key + "/"), cache(partial(new_client, _SILENCE_S))
        )

    def __str__(self) -> str:
        return str(self._url)

    def _object(self, name: str) -> dict[str, str]:
        return {"Bucket": self._url.bucket, "Key": self._url.key + name}

    def names(self) -> list[str]:
        keys: list[str] = []
        with _reported(f"list {self}"):
            paginator = self._client().get_paginator("list_objects_v2")
            for page in paginator.paginate(Bucket=self._url.bucket, Prefix=self._url.key, Delimiter="/"):
                keys += [item["Key"] for item in page.get("Contents", ())]
                keys += [item["Prefix"] for item in page.get("CommonPrefixes", ())]
        return [key.removeprefix(self._url.key) for key in keys]

    def folder(self, name: str) -> S3Prefix:
        return S3Prefix(self._url._replace(key=self._url.key + name.rstrip("/") + "/"), self._client)

    def make(self) -> None:
        """A prefix exists through its objects."""

    def tidy(self) -> None:
        """Incomplete multipart uploads are left to a lifecycle rule of the bucket."""

    def create(self, name: str) -> _Upload:
        with _reported(f"upload {self}{name}"):
            return _Upload(self._client(), self._object(name), f"upload {self}{name}")

    def open(self, name: str) -> BinaryIO:
        with _reported(f"download {self}{name}"), ExitStack() as on_failure:
            file = on_failure.enter_context(TemporaryFile())
            with closing(self._client().get_object(**self._object(name))["Body"]) as body:
                shutil.copyfileobj(body, file)
            file.seek(0)
            on_failure.pop_all()
            return file

    def delete(self, name: str) -> None:
        with _reported(f"delete {self}{name}"):
            self._client().delete_object(**self._object(name))


class _Upload:
    """One request for a small file, a multipart upload for a large one."""

    def __init__(self, client: Any, target: dict[str, str], action: str) -> None:
        self._client = client
        self._target = target
        self._action = action
        self._pending = bytearray()
        self._upload_id = ""
        self._parts: list[dict[str, Any]] = []

    def write(self, data: bytes) -> None:
        if len(self._pending) >= PART_BYTES:
            self._send_part()
        self._pending += data

    def _send_part(self) -> None:
        number = len(self._parts) + 1
        # Some servers require all parts but the last to have the same size.
        body = bytes(self._pending[:PART_BYTES])
        with _reported(self._action):
            self._upload_id = self._upload_id or self._client.create_multipart_upload(**self._target)["UploadId"]
            sent = self._client.upload_part(**self._target, UploadId=self._upload_id, PartNumber=number, Body=body)
        self._parts.append({"PartNumber": number, "ETag": sent["ETag"]})
        del self._pending[:PART_BYTES]

    def commit(self) -> None:
        if not self._upload_id:
            with _reported(self._action):
                self._client.put_object(**self._target, Body=bytes(self._pending))
            return
        while self._pending:
            self._send_part()
        with _reported(self._action):
            parts = {"Parts": self._parts}
            self._client.complete_multipart_upload(**self._target, UploadId=self._upload_id, MultipartUpload=parts)
        self._upload_id = ""

    def close(self) -> None:
        if self._upload_id:
            with _reported(f"abort the {self._action}"):
                self._client.abort_multipart_upload(**self._target, UploadId=self._upload_id)


@contextmanager
def _reported(action: str) -> Iterator[None]:
    try:
        with reported(action):
            yield
    except S3Error as error:
        raise ArchiveError(str(error)) from None
