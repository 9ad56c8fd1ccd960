"""Reads the shell procedures of the manual."""

import re
import textwrap
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
OMITTED = "...\n"
"""Output that a page leaves out: the command only has to succeed."""
Step = tuple[str, str]
"""A command and its output."""


def section(path: Path, heading: str = "") -> str:
    """Return a page's text from a heading to the next one of any level, or else the whole page."""
    text = path.read_text()
    if heading:
        _, text = re.split(rf"^#+ {heading}\n", text, flags=re.MULTILINE)
        text = re.split(r"^#+ ", text, flags=re.MULTILINE)[0]
    return text


def transcript(path: Path, heading: str = "") -> list[Step]:
    """Return the commands of a page or section in order, each on one line and paired with its output."""
    found: list[Step] = []
    for block in re.findall(r"^ *```console\n(.*?)^ *```$", section(path, heading), re.DOTALL | re.MULTILINE):
        joined = textwrap.dedent(block).replace("\\\n", "")
        for command in re.split(r"^\$ ", joined, flags=re.MULTILINE)[1:]:
            line, _, printed = command.partition("\n")
            found.append((line, printed))
    return found


def steps_of(page: str, heading: str = "") -> list[Step]:
    """Return the commands of a page or section of the manual, which must have some."""
    steps = transcript(DOCS / page, heading)
    assert steps, (page, heading)
    return steps
