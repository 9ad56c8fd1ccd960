"""A backup target in an S3 bucket.  An unclear response is an error, and never counts as a missing file."""

import errno
import secrets
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from io import BytesIO
from threading import Lock
from typing import IO, Any

from twistedetcd.backup.names import UPLOAD_CHECK_PREFIX
from twistedetcd.backup.s3_session import S3Session

DOWNLOAD_CHUNK_BYTES = 1 << 20
_UPLOAD_CHECK_CONTENT = b"twistedetcd checks that this store keeps an upload unchanged.\n"
_UNTRUSTED_ISSUER_CODES = (2, 18, 19, 20, 21)
"""OpenSSL's verification results for a chain that does not lead to a trusted CA."""


class _ForbiddenError(OSError):
    """The store has responded with status 403."""


class S3Target:
    """A ``Target`` in an existing bucket.  boto3 finds the credentials and the endpoint."""

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket = bucket
        self._key_prefix = prefix
        self._session: S3Session | None = None
        self._has_failed = self._was_refused = False
        self._upload_check_lock = Lock()
        self._upload_check_name, self._are_uploads_checked = "", False

    def __reduce__(self) -> tuple[type[S3Target], tuple[str, str]]:
        """Pickle only the location: a child process looks up the credentials and connects by itself."""
        return S3Target, (self._bucket, self._key_prefix)

    @property
    def _s3_client(self) -> Any:
        """
        boto3's client, which is created on first use because that blocks.

        After a failed request, it is replaced if the AWS settings have changed.  Otherwise, if the store
        refused the request, only the credentials are looked up again.
        """
        session = self._session
        if session is None or (self._has_failed and session.is_outdated()):
            session = self._session = S3Session()
        elif self._was_refused:
            session.credentials.forget()
        self._has_failed = self._was_refused = False
        return session.get_client()

    @contextmanager
    def _request_context(self, name: str) -> Iterator[str]:
        """
        Yield a file's key in the bucket, and turn any error of the request into an `OSError`.

        The original error's message is not kept, because it can quote credentials.
        """
        from botocore.exceptions import ClientError, NoCredentialsError

        try:
            yield self._key_prefix + name
        except Exception as error:
            response = error.response if isinstance(error, ClientError) else {}
            code = response.get("Error", {}).get("Code")
            status = response.get("ResponseMetadata", {}).get("HTTPStatusCode")
            self._has_failed = True
            # The access key may have been replaced, so the next request looks for credentials again.
            if status in (400, 401, 403) or isinstance(error, NoCredentialsError):
                self._was_refused = True
            error_number = errno.EACCES if status == 403 else errno.EIO
            if code == "NoSuchKey":
                error_number = errno.ENOENT
            kind = _ForbiddenError if status == 403 else OSError
            cause = f"S3 request failed with {code or type(error).__name__}{_explain(error)}"
            raise kind(error_number, cause, self._url(name)) from None

    def _url(self, name: str) -> str:
        return f"s3://{self._bucket}/{self._key_prefix}{name}"

    def write(self, name: str, content: IO[bytes]) -> None:
        with self._upload_check_lock:
            if not self._are_uploads_checked:
                self._check_uploads(name[: name.rfind("/") + 1])
        self._upload(name, content)

    def _check_uploads(self, directory: str) -> None:
        """
        Upload a test file and read it back; raise `OSError` if the store has changed it.

        Some stores keep the framing of boto3's checksums as content, which would damage every backup file.
        """
        name = self._upload_check_name  # set while the file of an earlier attempt remains
        if not name:
            name = f"{directory}{UPLOAD_CHECK_PREFIX}{secrets.token_hex(8)}"
            self._upload(name, BytesIO(_UPLOAD_CHECK_CONTENT))
            self._upload_check_name = name
        try:
            self._are_uploads_checked = b"".join(self.read(name)) == _UPLOAD_CHECK_CONTENT
        except FileNotFoundError:
            self._upload_check_name = ""  # The next attempt uploads another.
            raise
        with suppress(OSError):  # A write-once bucket keeps the file, so a retry only reads it again.
            self.delete(name)
            self._upload_check_name = ""
        if not self._are_uploads_checked:
            reason = (
                "the store changes what is uploaded, probably by keeping the aws-chunked framing; restart "
                "with AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
            )
            raise OSError(errno.EIO, reason, self._url(directory))

    def _upload(self, name: str, content: IO[bytes]) -> None:
        from boto3.s3.transfer import TransferConfig

        with self._request_context(name) as key:
            # boto3's own threads would keep the process from exiting during an outage.
            self._s3_client.upload_fileobj(
                content, self._bucket, key, Config=TransferConfig(use_threads=False)
            )

    def read(self, name: str, offset: int = 0) -> Iterator[bytes]:
        try:
            with self._request_context(name) as key:
                options = {"Range": f"bytes={offset}-"} if offset else {}
                response = self._s3_client.get_object(Bucket=self._bucket, Key=key, **options)
                with closing(response["Body"]) as body:
                    yield from body.iter_chunks(DOWNLOAD_CHUNK_BYTES)
        except _ForbiddenError:
            # A caller that may list only a prefix can get 403 for a missing key.  Only a listing tells.
            if name in self.names("", prefix=name):
                raise
            raise FileNotFoundError(errno.ENOENT, "the bucket lists no such key", self._url(name)) from None

    def names(self, directory: str, after: str = "", prefix: str = "") -> Iterator[str]:
        start = self._key_prefix + directory
        options = {"StartAfter": start + after} if after else {}
        useless_tokens: set[str | None] = {None, ""}  # An empty or repeated token would list for ever.
        while True:
            with self._request_context(directory):
                page = self._s3_client.list_objects_v2(Bucket=self._bucket, Prefix=start + prefix, **options)
            # botocore takes any XML, such as a proxy's page, for a listing that lacks all its fields.
            is_truncated, token = page.get("IsTruncated"), page.get("NextContinuationToken")
            if is_truncated is None or (is_truncated and token in useless_tokens):
                missing = "a new NextContinuationToken" if is_truncated else "IsTruncated"
                reason = f"the listing lacks {missing}; check that the endpoint supports S3's ListObjectsV2"
                raise OSError(errno.EIO, reason, self._url(directory))
            names = (listed["Key"].removeprefix(start) for listed in page.get("Contents", ()))
            yield from (name for name in names if name > after)
            if not is_truncated:
                return
            useless_tokens.add(token)
            options = {"ContinuationToken": token}

    def delete(self, name: str) -> None:
        with self._request_context(name) as key:
            self._s3_client.delete_object(Bucket=self._bucket, Key=key)


def _explain(error: BaseException) -> str:
    """Return details to append to the name of an endpoint or TLS error, or ``""``.  They quote no URL."""
    from botocore.exceptions import SSLError

    if isinstance(error, ValueError) and str(error).startswith("Invalid endpoint"):
        return (
            ": the endpoint, as in AWS_ENDPOINT_URL, must be a URL that begins with https:// or http://, "
            "and its host must be a valid DNS name, which has no underscore, or an IP address"
        )
    if not isinstance(error, SSLError):
        return ""
    cause = error.kwargs["error"]
    while cause.args and isinstance(cause.args[0], Exception):  # urllib3 wraps the error
        cause = cause.args[0]
    if isinstance(cause, ssl.SSLCertVerificationError):
        is_untrusted = cause.verify_code in _UNTRUSTED_ISSUER_CODES
        step = "; to trust a private CA, put it in a file that AWS_CA_BUNDLE names" if is_untrusted else ""
        return f": certificate verify failed: {cause.verify_message.rstrip('.')}{step}"
    if isinstance(cause, ssl.SSLError):
        return f": {cause}"
    if isinstance(cause, ValueError):  # urllib3 compares the names itself.
        return ": hostname mismatch: the certificate is not valid for the endpoint's host"
    if isinstance(cause, OSError):  # Only loading the trusted CAs reads a file.
        return f": cannot read the CA file, as in AWS_CA_BUNDLE: {cause.strerror}"
    return ""
