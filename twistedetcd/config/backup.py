"""The syntax of backup locations."""

from __future__ import annotations

import re

from twistedetcd.errors import ConfigError

_S3_URL_PATTERN = re.compile(r"s3://([a-z0-9][a-z0-9._-]{1,61}[a-z0-9])((?:/[^/?#@]+)*)/?")
_URL_SCHEME_PATTERN = re.compile(r"\s*(s3:|s3//|[a-z0-9+.-]*:/)", re.IGNORECASE)


def parse_backup_location(text: str, what: str) -> tuple[str, str]:
    """
    Return the bucket and key prefix of an S3 URL, or an empty bucket and the path of a directory.

    Raises:
        ConfigError: The location is malformed.  The message omits it, since it may contain credentials.
    """
    if text.strip() and text.isprintable():
        if not _URL_SCHEME_PATTERN.match(text):
            return "", text
        if (match := _S3_URL_PATTERN.fullmatch(text)) and not {".", ".."} & set(match[2].split("/")):
            return match[1], f"{match[2]}/".lstrip("/")
    raise ConfigError(
        f"{what} must be a directory or s3://bucket/prefix; set credentials and endpoints in AWS_* variables"
    )
