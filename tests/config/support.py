"""What the tests of the configuration share."""

from collections.abc import Mapping, Sequence

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError, UsageError


def no_file(path: str) -> bytes:
    """Simulate a missing file."""
    raise FileNotFoundError(2, "No such file or directory", path)


def parsed(*arguments: str, environment: Mapping[str, str] = {}, file: str | None = None) -> Config:
    """Parse these arguments, environment variables and config file."""
    if file is None:
        return parse(arguments, environment, no_file)
    return parse(["--config-file=m.yaml", *arguments], environment, lambda path: file.encode())


class ConfigErrorCase(SynchronousTestCase):
    """Assertions about configuration errors."""

    def assert_usage_error(self, arguments: Sequence[str], text: str) -> None:
        """Assert that parsing raises `UsageError` (exit status 2) with this message."""
        self.assertEqual(text, str(self.assertRaises(UsageError, parsed, *arguments)))

    def assert_config_error(
        self,
        arguments: Sequence[str],
        text: str,
        environment: Mapping[str, str] = {},
        file: str | None = None,
    ) -> None:
        """Assert that parsing raises `ConfigError` (exit status 1) with this message."""
        error = self.assertRaises(ConfigError, parsed, *arguments, environment=environment, file=file)
        self.assertEqual(text, str(error))
        self.assertNotIsInstance(error, UsageError)
