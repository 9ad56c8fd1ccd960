"""Reads a member's metrics, which reveal more about its program than the gRPC API does."""

from http.client import HTTPException
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

from twistedetcd.cli.ctl.endpoints import http_get
from twistedetcd.cli.ctl.invocation import Invocation

HTTP_PROBE_EXCEPTIONS = (OSError, HTTPException, ValueError, KeyError)
"""What a URL raises if it is unreachable, or serves something else than was expected."""


def fetch_metrics(ctl: Invocation, url: str) -> dict[str, Any]:
    """Return one sample of each metric, by name.  Blocks."""
    families = text_string_to_metric_families(http_get(ctl, url, "/metrics"))
    return {sample.name: sample for family in families for sample in family.samples}
