"""Stores snapshot files in S3-compatible object storage, with boto3 (the extra `s3`). Methods block.

Knows nothing of the files' contents, so they may be encrypted.
Invariants: an existing backup is replaced or deleted only after a newer one has been uploaded, read back and compared.
A failed or interrupted save deletes the objects that it created, or its error names them.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, cast

from trimaran_support.s3_url import BACKUP_NAME, S3Error, S3Url

#: Takes a description and a total in bytes, and yields a function that takes the bytes done so far.
Progress = Callable[[str, float], AbstractContextManager[Callable[[float], None]]]

_READ_BYTES = 1 << 20
#: An attempt at a request fails if the server is silent for this long. A transfer as a whole has no limit.
_SILENCE_S = 60.0


def new_client(silence_s: float | None = None) -> Any:
    """The endpoint and the credentials come from boto3's usual sources. Raises S3Error."""
    try:
        import boto3
        import botocore.session
        from botocore.config import Config
    except ImportError as error:
        raise S3Error(f"s3:// URLs need boto3 ({error}): install the extra s3; see docs/installing.md") from error
    with reported("configure the S3 client"):
        core = botocore.session.get_session()
        core.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=_parse_timestamp)
        # boto3 itself reads only AWS_DEFAULT_REGION. As in the AWS CLI, AWS_REGION overrides that.
        session = boto3.Session(region_name=os.environ.get("AWS_REGION") or None, botocore_session=core)
        silence_s = silence_s or _SILENCE_S
        return session.client(
            "s3", config=Config(connect_timeout=silence_s, read_timeout=silence_s, tcp_keepalive=True)
        )


def _parse_timestamp(value: object) -> datetime:
    """Botocore's general parser would take more than half of the time of a listing, which has a date for each object."""
    if isinstance(value, str) and value.endswith("Z"):
        with suppress(ValueError):
            return datetime.fromisoformat(value)
    from botocore.utils import parse_timestamp

    return cast(datetime, parse_timestamp(value))


class S3Store:
    """All methods raise S3Error."""

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._client = new_client()

    def save(self, file: Path, target: S3Url) -> S3Url:
        """Upload and verify the file. Returns its URL, which has a timestamped name if `target` is a prefix."""
        if target.is_prefix:
            backup = target.new_backup()
            with self._deleted_on_failure(backup):
                self._upload_verified(file, backup)
            return backup
        # The target may be a good backup, so the upload is verified under another name first.
        staged = target._replace(key=f"{target.key}.{secrets.token_hex(4)}.part")
        with self._deleted_on_failure(staged):
            self._upload_verified(file, staged)
            copied = self._write(target, staged, file)
        try:
            doubt = self._verify_written(target, file, copied=copied)
        except KeyboardInterrupt:
            doubt = f"interrupted before {target} was verified"
        if doubt:
            raise S3Error(f"{doubt}; the verified snapshot remains at {staged}")
        self.delete(staged)
        return target

    def download(self, source: S3Url, file: Path) -> None:
        with reported(f"download {source}"):
            try:
                size = self._client.head_object(Bucket=source.bucket, Key=source.key)["ContentLength"]
            except self._client.exceptions.ClientError as error:
                if error.response["Error"]["Code"] != "404":
                    raise
                hint = "for the newest backup under a prefix, end the URL with /"
                raise S3Error(f"cannot download {source}: it does not exist; {hint}") from None
            with self._transfer("downloading", size) as advance:
                self._client.download_file(source.bucket, source.key, str(file), Callback=advance)

    def newest(self, prefix: S3Url) -> S3Url:
        backups = self._backups(prefix)
        if not backups:
            raise S3Error(f"{prefix} has no backups named snapshot-TIMESTAMP.db: check the prefix, or name an object")
        if backups[-1].is_future_backup:
            # Either clock may be the wrong one, so skipping the backup could restore old data too.
            past = [f"; the newest with a past date is {each}" for each in backups if not each.is_future_backup]
            raise S3Error(
                f"cannot tell which backup is the newest, because {backups[-1]} is dated in the future: check this "
                f"machine's clock, or name an object{''.join(past[-1:])}"
            )
        return backups[-1]

    def from_the_future(self, prefix: S3Url) -> list[S3Url]:
        return [backup for backup in self._backups(prefix) if backup.is_future_backup]

    def expired(self, prefix: S3Url, keep: int, saved: S3Url) -> list[S3Url]:
        """The backups beyond the newest `keep`, oldest first. Backups dated in the future do not count.

        Only those older than `saved`, so that neither a wrong clock nor concurrent saves can delete them all.
        """
        backups = [backup for backup in self._backups(prefix) if not backup.is_future_backup]
        return [backup for backup in backups[:-keep] if backup < saved]

    def delete(self, url: S3Url) -> None:
        with reported(f"delete {url}"):
            self._client.delete_object(Bucket=url.bucket, Key=url.key)

    def _backups(self, prefix: S3Url) -> list[S3Url]:
        with reported(f"list {prefix}"):
            pages = self._client.get_paginator("list_objects_v2").paginate(
                Bucket=prefix.bucket, Prefix=prefix.key, Delimiter="/"
            )
            keys = [item["Key"] for page in pages for item in page.get("Contents", ())]
        return [prefix._replace(key=key) for key in sorted(keys) if BACKUP_NAME.fullmatch(key.removeprefix(prefix.key))]

    @contextmanager
    def _deleted_on_failure(self, url: S3Url) -> Iterator[None]:
        """Also after a failed upload, because only its last response may have been lost."""
        try:
            yield
        except BaseException as error:
            try:
                self.delete(url)
            except S3Error as failure:
                raise S3Error(f"{str(error) or 'interrupted'}\nif it exists, delete it manually: {failure}") from error
            raise

    def _write(self, target: S3Url, staged: S3Url, file: Path) -> bool:
        """Returns whether the server has made a copy, instead of getting a second upload."""
        copied = self._copy(staged, target)
        if not copied:
            self._upload(file, target)
        return copied

    def _verify_written(self, target: S3Url, file: Path, *, copied: bool) -> str:
        """Returns the reason if the target may differ from the file."""
        try:
            if self._matches(file, target):
                return ""
            if copied:  # a server that ignores the header with the source stores an empty object
                self._upload(file, target)
                if self._matches(file, target):
                    return ""
        except S3Error as error:
            return str(error)
        return f"{target} differs from the snapshot that was written to it"

    def _copy(self, source: S3Url, target: S3Url) -> bool:
        """False if the server refuses. Some lack CopyObject or UploadPartCopy, and their error codes vary."""
        with reported(f"copy {source} to {target}"):
            try:
                self._client.copy({"Bucket": source.bucket, "Key": source.key}, target.bucket, target.key)
            except (self._client.exceptions.ClientError, KeyError):  # KeyError: the response lacks CopyPartResult
                return False
        return True

    def _upload(self, file: Path, url: S3Url) -> None:
        """S3 creates or replaces an object only when its upload is complete."""
        with reported(f"upload {url}"), self._transfer("uploading", file.stat().st_size) as advance:
            self._client.upload_file(str(file), url.bucket, url.key, Callback=advance)

    def _upload_verified(self, file: Path, url: S3Url) -> None:
        self._upload(file, url)
        if not self._matches(file, url):
            raise S3Error(f"{url} differs from the snapshot that was uploaded")

    def _matches(self, file: Path, url: S3Url) -> bool:
        stored = hashlib.sha256()
        with reported(f"verify the uploaded {url}"), self._transfer("verifying", file.stat().st_size) as advance:
            with closing(self._client.get_object(Bucket=url.bucket, Key=url.key)["Body"]) as body:
                for chunk in body.iter_chunks(_READ_BYTES):
                    stored.update(chunk)
                    advance(len(chunk))
            with file.open("rb") as local:
                return hashlib.file_digest(local, "sha256").digest() == stored.digest()

    @contextmanager
    def _transfer(self, what: str, size: int) -> Iterator[Callable[[int], None]]:
        """Yields a callback for boto3, which reports increments from several threads."""
        lock, done = threading.Lock(), 0
        with self._progress(what, size) as show:

            def advance(count: int) -> None:
                nonlocal done
                with lock:
                    done += count
                    show(done)

            yield advance


@contextmanager
def reported(action: str) -> Iterator[None]:
    from boto3.exceptions import Boto3Error
    from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError

    try:
        yield
    except NoCredentialsError as error:
        raise S3Error(f"cannot {action}: no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY") from error
    except (Boto3Error, BotoCoreError, ClientError, OSError, ValueError) as error:
        raise S3Error(f"cannot {action}: {_without_credentials(str(error))}") from None


def _without_credentials(message: str) -> str:
    """boto3 quotes the endpoint URL, which may have a password, and an invalid header, which may be a session token."""
    if "Invalid header value" in message:
        return "a request header is invalid; check the credentials for a trailing line break"
    return re.sub(r"(?<=://)\S*@", "", message)
