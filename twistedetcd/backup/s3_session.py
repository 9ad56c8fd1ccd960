"""
A boto3 client that can take new credentials.  boto3 is imported late, because it is optional and slow.

boto3 reads an access key only once for each session.  But a session and its client take several megabytes,
which only a full garbage collection frees.  Creating a session after each refused request would pile them up.
"""

import os
from pathlib import Path
from threading import Lock
from typing import Any


class S3Session:
    """A boto3 client, the ``credentials`` that sign its requests, and the AWS settings at its creation."""

    def __init__(self) -> None:
        from botocore.session import Session

        self._session = session = Session()
        self._settings = self._read_settings()
        self.credentials = ReloadableCredentials(session)
        session.register_component("credential_provider", self.credentials)
        self._boto3_session: Any = None
        self._client: Any = None
        self._invalid_setting: ValueError | None = None
        self._creation_lock = Lock()  # A client is thread-safe, but a session is not.

    def get_client(self) -> Any:
        """
        Return boto3's S3 client, which the first call creates.

        If that fails, the next call tries again with the same session.  After a `ValueError`, later calls
        raise the same error instead, because each attempt with an invalid endpoint would leave a half-built
        client.
        """
        import boto3
        from botocore.config import Config

        with self._creation_lock:
            if self._invalid_setting is not None:
                raise self._invalid_setting.with_traceback(None)
            if self._boto3_session is None:
                region = os.environ.get("AWS_REGION") or None
                self._boto3_session = boto3.Session(botocore_session=self._session, region_name=region)
            if self._client is None:
                retries = {"mode": "standard", "total_max_attempts": 3}
                config = Config(connect_timeout=5, read_timeout=30, retries=retries)
                try:
                    self._client = self._boto3_session.client("s3", config=config)
                except ValueError as error:
                    self._invalid_setting = error
                    raise
            return self._client

    def is_outdated(self) -> bool:
        """Return whether the settings have changed.  Another role, region or endpoint needs a new session."""
        return self._read_settings() != self._settings

    def _read_settings(self) -> dict[str, object]:
        """Return everything that boto3 may have configured the session from."""
        settings: dict[str, object] = {
            name: value for name, value in os.environ.items() if name.startswith("AWS_")
        }
        for name in "config_file", "credentials_file":
            path = os.path.expanduser(os.path.expandvars(self._session.get_config_variable(name)))
            try:
                settings[name] = Path(path).read_bytes()
            except OSError as error:  # Both files are optional.
                settings[name] = error.errno
        return settings


class ReloadableCredentials:
    """The credentials that boto3's usual search finds, on first use and again after `forget`."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._found: Any = None

    def forget(self) -> None:
        """Search again before the next request: a program or a service may now supply another key."""
        self._found = None

    def load_credentials(self) -> Any:
        """
        Return placeholder credentials, which look up the current key for each request.

        botocore calls this method of its credential provider once, and the client keeps the result for good.
        """
        from botocore.credentials import Credentials

        credentials = Credentials(access_key="", secret_key="")
        credentials.get_frozen_credentials = self._get_current_key  # called to sign each request
        return credentials

    def _get_current_key(self) -> Any:
        """Return the access key for one request.  If boto3 finds none, the next request searches again."""
        from botocore.credentials import create_credential_resolver
        from botocore.exceptions import NoCredentialsError

        if (found := self._found) is None:
            region = self._session.get_config_variable("region")
            resolver = create_credential_resolver(self._session, region_name=region)
            found = self._found = resolver.load_credentials()
        if found is None:
            raise NoCredentialsError
        return found.get_frozen_credentials()
