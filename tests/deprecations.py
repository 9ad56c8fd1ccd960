"""
Makes a deprecation warning an error if the ``twistedetcd`` package causes it.

This applies with the pinned libraries, or if ``DEPRECATIONS_ARE_ERRORS`` is set, as in the weekly job.
Otherwise a new release of a library would fail the tests of a user whose installation works.
"""

import os
import re
import sys
import warnings
from collections import defaultdict
from contextlib import suppress
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

from cryptography.utils import CryptographyDeprecationWarning

ROOT = Path(__file__).parents[1]
FIRST_UNPINNED_PYTHON = (3, 16)


def has_pinned_versions(constraints, installed_version=metadata.version):
    """Return whether each package that the text of a constraints file names is absent, or as pinned."""
    pins = defaultdict(set)  # A package may have a pin for each version of Python.
    for name, version in re.findall(r"^(\S+)==(\S+)", constraints, re.MULTILINE):
        pins[name].add(version)
    for name in pins.keys() - {"pip", "setuptools"}:  # A virtual environment brings its own.
        with suppress(metadata.PackageNotFoundError):
            if installed_version(name) not in pins[name]:
                return False
    return True


def are_deprecations_errors():
    if Path(find_spec("twistedetcd").origin).resolve().parents[1] != ROOT.resolve():
        return False  # Some tests run on an earlier release, whose warnings can no longer be fixed.
    return bool(os.environ.get("DEPRECATIONS_ARE_ERRORS")) or (
        sys.version_info < FIRST_UNPINNED_PYTHON
        and has_pinned_versions((ROOT / "constraints.txt").read_text())
    )


def make_our_deprecations_errors():
    # Trial repeats a test's warnings when it ends, with the file's path in place of the module's name.
    ours = rf"({re.escape(str(ROOT))}/)?twistedetcd([./]|$)"
    for category in (DeprecationWarning, CryptographyDeprecationWarning):
        warnings.filterwarnings("error", category=category, module=ours)
