"""An S3 prefix as the destination of an archive. The endpoint and the credentials come from boto3's usual sources."""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from importlib.util import find_spec
from typing import Any, Final

from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_support.s3 import new_client, reported
from trimaran_support.s3_url import S3Error, S3Url

#: An upload has at most 10,000 parts, each of at least 5 MiB. So a file can have 156 GiB.
PART_BYTES = 16 * 1024 * 1024
#: An attempt at a request fails if the server is silent for this long. By default, boto3 makes three attempts,
#: or five in its retry mode `legacy`, which older versions use. AWS_MAX_ATTEMPTS changes that.
_SILENCE_S: Final = 10.0
#: GetObject fails for these, until the object is retrieved with RestoreObject.
_COLD_CLASSES: Final = ("GLACIER", "DEEP_ARCHIVE")
_COLD_ADVICE: Final = "retrieve it first, and exclude the archive from the bucket's transition rules"


class _Session:
    """Holds a boto3 client, and replaces it when the server refuses it: each reads the credentials file only once."""

    def __init__(self) -> None:
        self._client: Any = None

    @contextmanager
    def client(self, action: str) -> Iterator[Any]:
        from botocore.exceptions import ClientError, NoCredentialsError

        try:
            with reported(action):
                client = self._client = self._client or new_client(_SILENCE_S)
                try:
                    yield client
                except (ClientError, NoCredentialsError) as error:
                    self._refused(action, getattr(error, "response", {}))
                    raise
        except S3Error as error:
            raise ArchiveError(str(error)) from None

    def _refused(self, action: str, response: dict[str, Any]) -> None:
        code = response.get("Error", {}).get("Code")
        if code in ("NoSuchKey", "404"):
            raise UnusableError(f"cannot {action}: it does not exist")
        if code == "InvalidObjectState":
            raise UnusableError(f"cannot {action}: it is in a cold storage class; {_COLD_ADVICE}")
        if response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0) < HTTPStatus.INTERNAL_SERVER_ERROR:
            self._client = None


class S3Prefix:
    """Implements destination.Destination."""

    def __init__(self, url: S3Url, session: _Session) -> None:
        self._url = url
        self._session = session

    @staticmethod
    def parse(text: str) -> S3Prefix:
        if find_spec("boto3") is None:
            raise ArchiveError("s3:// URLs need boto3: install the extra s3; see docs/installing.md")
        try:
            url = S3Url.parse(text)
        except S3Error as error:
            raise ArchiveError(str(error)) from error
        return S3Prefix(url if url.is_prefix else url._replace(key=url.key + "/"), _Session())

    def __str__(self) -> str:
        return str(self._url)

    def _object(self, name: str) -> dict[str, str]:
        return {"Bucket": self._url.bucket, "Key": self._url.key + name}

    def pages(self) -> Iterator[dict[str, str]]:
        with self._session.client(f"list {self}") as client:
            paginator = client.get_paginator("list_objects_v2")
            for page in paginator.paginate(Bucket=self._url.bucket, Prefix=self._url.key, Delimiter="/"):
                keys = {item["Key"]: self._problem(item) for item in page.get("Contents", ())}
                keys |= {item["Prefix"]: "" for item in page.get("CommonPrefixes", ())}
                yield {key.removeprefix(self._url.key): problem for key, problem in keys.items()}

    def _problem(self, item: dict[str, Any]) -> str:
        if item.get("StorageClass") not in _COLD_CLASSES:
            return ""
        return f"{self._url._replace(key=item['Key'])} is in the storage class {item['StorageClass']}: {_COLD_ADVICE}"

    def folder(self, name: str) -> S3Prefix:
        return S3Prefix(self._url._replace(key=self._url.key + name.rstrip("/") + "/"), self._session)

    def make(self) -> None:
        """Do nothing: a prefix exists through its objects."""

    def tidy(self) -> None:
        """Do nothing: incomplete multipart uploads are left to a lifecycle rule of the bucket."""

    def create(self, name: str) -> _Upload:
        return _Upload(self._session, self._object(name), f"upload {self}{name}")

    def open(self, name: str) -> _Download:
        action = f"download {self}{name}"
        with self._session.client(action) as client:
            return _Download(self._session, client.get_object(**self._object(name))["Body"], action)

    def delete(self, name: str) -> None:
        with suppress(UnusableError), self._session.client(f"delete {self}{name}") as client:
            client.delete_object(**self._object(name))


class _Download:
    def __init__(self, session: _Session, body: Any, action: str) -> None:
        self._session = session
        self._body = body
        self._action = action

    def read(self, size: int) -> bytes:
        with self._session.client(self._action):
            return bytes(self._body.read(size))

    def seekable(self) -> bool:
        return False

    def seek(self, _offset: int, _whence: int) -> int:
        raise io.UnsupportedOperation

    def close(self) -> None:
        self._body.close()


class _Upload:
    """One request for a small file, a multipart upload for a large one."""

    def __init__(self, session: _Session, target: dict[str, str], action: str) -> None:
        self._session = session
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
        with self._session.client(self._action) as client:
            # boto3 adds a checksum to each part, whose algorithm must be that of CreateMultipartUpload (see UploadPart).
            has_checksums = client.meta.config.request_checksum_calculation == "when_supported"
            target = self._target | ({"ChecksumAlgorithm": "CRC32"} if has_checksums else {})
            self._upload_id = self._upload_id or client.create_multipart_upload(**target)["UploadId"]
            sent = client.upload_part(**target, UploadId=self._upload_id, PartNumber=number, Body=body)
        kept = ("ETag", "ChecksumCRC32") if has_checksums else ("ETag",)
        self._parts.append({"PartNumber": number} | {name: sent[name] for name in kept if name in sent})
        del self._pending[:PART_BYTES]

    def commit(self) -> None:
        if not self._upload_id:
            with self._session.client(self._action) as client:
                client.put_object(**self._target, Body=bytes(self._pending))
            return
        while self._pending:
            self._send_part()
        with self._session.client(self._action) as client:
            parts = {"Parts": self._parts}
            client.complete_multipart_upload(**self._target, UploadId=self._upload_id, MultipartUpload=parts)
        self._upload_id = ""

    def close(self) -> None:
        if self._upload_id:
            with self._session.client(f"abort the {self._action}") as client:
                client.abort_multipart_upload(**self._target, UploadId=self._upload_id)
