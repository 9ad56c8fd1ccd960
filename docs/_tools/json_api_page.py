"""Rewrite the route table at the end of docs/json-api.md.  Run by ``make json-routes``."""

from collections.abc import Iterator
from pathlib import Path

from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.pb.services import METHODS

PAGE = Path(__file__).parents[1] / "json-api.md"
MARKER = "<!-- `make json-routes` generates the rest of this page. -->\n"
STREAM_NOTES = {
    (False, False): "",
    (False, True): " (streams responses)",
    (True, True): " (streams requests and responses)",
}
"""By whether the client streams, and whether the server does."""


def lines() -> Iterator[str]:
    """Yield the table of routes."""
    yield "\n| Route | gRPC method |\n| --- | --- |"
    for path in dict.fromkeys(GRPC_METHOD_BY_URL.values()):
        method = METHODS[path]
        routes = ", ".join(f"`/v3/{url}`" for url, one in GRPC_METHOD_BY_URL.items() if one == path)
        suffix = STREAM_NOTES[method.client_streaming, method.server_streaming]
        yield f"| {routes} | `{method.service}/{method.name}`{suffix} |"


def json_api_page() -> str:
    """Return the page with its text unchanged and its route table up to date."""
    text, _ = PAGE.read_text().split(MARKER)
    return text + MARKER + "\n".join(lines()) + "\n"


if __name__ == "__main__":
    PAGE.write_text(json_api_page())
