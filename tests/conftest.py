"""Lets pytest run these tests, which are written for trial."""

import pytest


@pytest.fixture(autouse=True)
def scratch_directory(tmp_path, monkeypatch):
    """Trial runs tests in a scratch directory, and ``mktemp`` relies on that."""
    monkeypatch.chdir(tmp_path)
