"""The syntax of backup locations, and of the point for ``--restore-if-empty``."""

import re
from contextlib import suppress
from datetime import datetime

from twistedetcd.errors import ConfigError
from twistedetcd.util.secret_keys import has_secret_key

_S3_URL_PATTERN = re.compile(r"s3://([a-z0-9][a-z0-9._-]{1,61}[a-z0-9])((?:/[^/?#@]+)*)/?")
_DATED_TIME_PATTERN = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d.*", re.ASCII)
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


def check_key_file_path(path: str, flag: str) -> None:
    """Raise `ConfigError` if a flag that names a key file has an empty variable, or the key itself."""
    if not path:
        raise ConfigError(f"{flag} is empty; name the key file, or omit the flag for unencrypted backups")
    if has_secret_key(path):
        raise ConfigError(f"{flag} takes the path of a file, not the key itself")


def normalize_restore_point(text: str) -> str:
    """
    Return a value of ``--restore-if-empty`` as ``latest``, a revision, a time with its zone,
    or empty for off.

    Raises:
        ValueError: It is none of these.  An age or a time of day would mean another point at each disaster.
    """
    word = text.lower()
    if word in ("", "0", "false", "no", "off"):
        return ""
    if word in ("latest", "true", "yes", "on"):
        return "latest"
    if word == "1":
        raise ValueError("could mean true or revision 1; write latest, or the revision")
    if re.fullmatch("[1-9][0-9]{0,17}", word):
        return word
    if _DATED_TIME_PATTERN.fullmatch(time := re.sub(" *UTC$", "Z", text.upper())):
        with suppress(ValueError, OverflowError):
            moment = datetime.fromisoformat(re.sub(r" +(?=[+-]\d|Z)", "", time))
            return (moment if moment.tzinfo else moment.astimezone()).isoformat()
    raise ValueError("must be latest, a revision, or a time with its date, such as 2026-03-01T12:00:00Z")


def parse_restore_point(point: str) -> tuple[int | None, int | None]:
    """Return the revision or the Unix time in milliseconds of a normalized point; neither for the latest."""
    if point == "latest":
        return None, None
    return (
        (int(point), None)
        if point.isdecimal()
        else (None, round(1000 * datetime.fromisoformat(point).timestamp()))
    )
