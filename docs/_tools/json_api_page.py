"""Rewrite the route tables at the end of docs/json-api.md.  Run by ``make json-routes``."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from google.protobuf.message import Message

from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.pb.services import METHODS

PAGE = Path(__file__).parents[1] / "json-api.md"
MARKER = "<!-- `make json-routes` generates the rest of this page. -->\n"


def fields(message: type[Message], is_stream: bool) -> str:
    """Return the table cell that describes a request or response body."""
    listed = (field.name for field in message.DESCRIPTOR.fields if field.name != "header")
    names = ", ".join(f"`{name}`" for name in listed) or "None"
    return f"Stream: {names}" if is_stream else names


def lines() -> Iterator[str]:
    """Yield a table of routes for each gRPC service."""
    methods = {path: METHODS[path] for path in GRPC_METHOD_BY_URL.values()}
    for service in dict.fromkeys(method.service for method in methods.values()):
        yield f"\n### {service}\n"
        yield "| Route | gRPC method | Request fields | Response fields |\n| --- | --- | --- | --- |"
        for path, method in methods.items():
            if method.service == service:
                request = fields(method.request, method.client_streaming)
                response = fields(method.response, method.server_streaming)
                routes = ", ".join(f"`/v3/{url}`" for url, one in GRPC_METHOD_BY_URL.items() if one == path)
                yield f"| {routes} | `{method.name}` | {request} | {response} |"


def json_api_page() -> str:
    """Return the page with its text unchanged and its route tables up to date."""
    text, _ = PAGE.read_text().split(MARKER)
    return text + MARKER + "\n".join(lines()) + "\n"


if __name__ == "__main__":
    PAGE.write_text(json_api_page())
