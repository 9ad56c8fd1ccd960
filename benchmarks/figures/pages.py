"""Put generated text between the markers of a page, and leave its prose alone."""

import re
from collections.abc import Collection, Mapping

from benchmarks.harness.processes import BenchError

MANUAL, CHART, README = "docs/performance.md", "docs/performance.svg", "README.md"
RESULTS = "benchmarks/RESULTS.md"
BLOCK = re.compile(r"^<!-- figures: (\S+) -->\n(.*?)^<!-- end of figures -->$", re.DOTALL | re.MULTILINE)


def check_markers(texts: Collection[str], names: Collection[str]) -> None:
    """Raise `BenchError` unless the pages together have one block of each name, and no other."""
    found = [name for text in texts for name, _ in BLOCK.findall(text)]
    wrong = {name for name in (*found, *names) if found.count(name) != 1 or name not in names}
    if wrong:
        raise BenchError(
            f"{MANUAL}, {RESULTS} and {README} must mark each table of benchmarks/figures/tables.py once, "
            f"and no other; check the markers of: {', '.join(sorted(wrong))}."
        )


def fill(text: str, blocks: Mapping[str, str]) -> str:
    """Return a page in which each marked block has its new text."""
    return BLOCK.sub(
        lambda match: f"<!-- figures: {match[1]} -->\n\n{blocks[match[1]]}\n\n<!-- end of figures -->", text
    )
