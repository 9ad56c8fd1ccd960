"""Tests of the packages below ``examples/``, imported as if they were installed."""

import os
import sys
from pathlib import Path

import twisted.plugins

PARTS = str(Path(__file__).parents[2] / "examples" / "parts")
if PARTS not in sys.path:
    sys.path.append(PARTS)


def install_plugins(case):
    """Let this process discover the example plugins, for one test."""
    case.patch(twisted.plugins, "__path__", [*twisted.plugins.__path__, f"{PARTS}/twisted/plugins"])


# ``trial --jobs`` passes its path to the workers' environment.  Remove the plugins from it, so that a server
# has them only when its test asks for them.
if "PYTHONPATH" in os.environ:
    paths = os.environ["PYTHONPATH"].split(os.pathsep)
    os.environ["PYTHONPATH"] = os.pathsep.join(path for path in paths if path != PARTS)
