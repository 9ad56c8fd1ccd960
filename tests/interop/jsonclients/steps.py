"""
The shared driver of the client programs, each of which runs with only its own client installed.

The argument holds the connection settings.  Each input line has a name for the keys and a retry time, and
is followed by one output line with the steps' results.
"""

import json
import sys
import time
from collections.abc import Callable
from typing import Any

SETTINGS = json.loads(sys.argv[1])
HOST, PORT = SETTINGS["hosts"][0]
CA_FILE, USER, PASSWORD = SETTINGS["ca_file"], SETTINGS["user"], SETTINGS["password"]
SCHEME = "https" if CA_FILE else "http"


def run_steps(*steps: Callable[[str], Any]) -> None:
    """Run the steps for each input line."""
    for line in sys.stdin:
        name, seconds = line.split()
        found = {step.__name__: _try(step, name, float(seconds)) for step in steps}
        print(json.dumps(found), flush=True)


def _try(step: Callable[[str], Any], name: str, seconds: float) -> Any:
    """Try a step, each time with other keys: one that failed may have done half of it."""
    until, tries = time.monotonic() + seconds, 0
    while True:
        try:
            return step(f"{name}-{tries}-{step.__name__}")
        except Exception as error:
            if time.monotonic() > until:
                raise
            print(f"{step.__name__}: {error!r}", file=sys.stderr)
        tries += 1
        time.sleep(0.1)
