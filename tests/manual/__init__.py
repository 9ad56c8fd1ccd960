"""The manual below docs/: its programs run, its tables are accurate, and Sphinx builds it."""

import re
from pathlib import Path
from typing import Any

import yaml

DOCS = Path(__file__).parents[2] / "docs"


def programs(page: str, docs: Path = DOCS) -> list[str]:
    """Return the Python code blocks of a page."""
    return re.findall(r"```python\n(.*?)```", (docs / page).read_text(), re.DOTALL)


def manifests(page: str) -> list[Any]:
    """Return the parsed YAML code blocks of a page."""
    blocks = re.findall(r"```yaml\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
    return [yaml.safe_load(block) for block in blocks]
