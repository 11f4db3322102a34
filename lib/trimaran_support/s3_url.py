"""s3:// URLs of snapshots, and the names of timestamped backups. Does not need boto3."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from trimaran_support.locations import stray_characters

SCHEME = "s3://"
#: These names sort by time. Retention never deletes an object with any other name.
BACKUP_NAME = re.compile(r"snapshot-\d{8}T\d{6}\.\d{6}Z\.db")
#: The clock difference that is not reported; Amazon S3 tolerates the same in a request's signature.
_CLOCK_SKEW = timedelta(minutes=15)


class S3Error(Exception):
    """An invalid URL, a missing library, or a failed request."""


class S3Url(NamedTuple):
    bucket: str
    key: str

    @staticmethod
    def parse(text: str) -> S3Url:
        """As in the AWS CLI, the key is taken literally. Raises S3Error."""
        if mistake := stray_characters(text):
            raise S3Error(f"invalid s3:// URL: {mistake}")
        bucket, _, key = text.removeprefix(SCHEME).partition("/")
        if not re.fullmatch(r"[A-Za-z0-9._-]+", bucket):
            raise S3Error(
                "expected s3://BUCKET/KEY or s3://BUCKET/PREFIX/; the endpoint and the credentials go in "
                "AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            )
        return S3Url(bucket, key)

    def __str__(self) -> str:
        return f"{SCHEME}{self.bucket}/{self.key}"

    @property
    def is_prefix(self) -> bool:
        return not self.key or self.key.endswith("/")

    def new_backup(self) -> S3Url:
        return self._replace(key=self.key + _backup_name(datetime.now(UTC)))

    @property
    def is_future_backup(self) -> bool:
        """For a timestamped backup: whether its date is ahead of this machine's clock."""
        return self.key.rpartition("/")[2] > _backup_name(datetime.now(UTC) + _CLOCK_SKEW)


def _backup_name(time: datetime) -> str:
    return f"snapshot-{time:%Y%m%dT%H%M%S.%f}Z.db"
