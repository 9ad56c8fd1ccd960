"""Makes the failures and skips of a conformance suite say which rule is broken."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any
from unittest import SkipTest


def names_rules[SuiteT: type](suite: SuiteT) -> SuiteT:
    """Add a test's rule, which is the first line of its docstring, to each exception that it raises."""
    for name, test in list(vars(suite).items()):
        if name.startswith("test_"):
            setattr(suite, name, _naming_rule(test))
    return suite


def _naming_rule(test: Callable[[Any], None]) -> Callable[[Any], None]:
    rule = (test.__doc__ or test.__name__).strip().splitlines()[0]

    @wraps(test)
    def run(case: Any) -> None:
        try:
            test(case)
        except SkipTest:
            raise
        except Exception as error:
            # Trial does not print notes, so the rule must be part of the message.
            if error.args in ((), (str(error),)):
                error.args = (f"{error}\nRule: {rule}",)
                raise
            # This exception formats its own text, as a KeyError does.
            failure = AssertionError(f"{type(error).__name__}: {error}\nRule: {rule}")
            raise failure.with_traceback(error.__traceback__) from error

    return run


@contextmanager
def optional(lack: str) -> Iterator[None]:
    """Turn any exception into a skip, whose reason begins with what the plugin's users will lack."""
    try:
        yield
    except Exception as error:
        cause = str(error) if isinstance(error, AssertionError) else repr(error)
        raise SkipTest(f"{lack}: {cause}") from error
