"""
Check the skips in the output of ``make test`` against ``allowed-skips``.

Usage: ``skips.py LOG``.  Prints the number of allowed skips, and describes the others on standard error.
"""

import re
import sys
from fnmatch import fnmatchcase
from pathlib import Path

# The report of tests/runner.py has one line per message.
SKIPS = re.compile(r"^Skipped (\d+): (.*)$", re.MULTILINE)


def main(log: Path) -> None:
    """Report on the skips in ``log``."""
    lines = Path(__file__).with_name("allowed-skips").read_text().splitlines()
    patterns = [line for line in lines if line and not line.startswith("#")]
    allowed = 0
    for count, message in SKIPS.findall(log.read_text(errors="replace")):
        if any(fnmatchcase(message, pattern) for pattern in patterns):
            allowed += int(count)
        else:
            print(f"Unexpected skip: {message}", file=sys.stderr)
    print(allowed)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
