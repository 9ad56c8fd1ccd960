"""Print docs/json-routes.md, the reference of the JSON API's routes.  Run by ``make json-routes``."""

from __future__ import annotations

from collections.abc import Iterator

from google.protobuf.message import Message

from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.pb.services import METHODS

HEAD = """\
# JSON routes

These are the routes of the [JSON API](json-api.md). Each takes a POST request, and is also served under
`/v3beta/`. `make json-routes` generates this page.

The tables list the top-level fields of each body; the `.proto` files in `twistedetcd/pb` define their types.
Byte strings, such as keys and values, are base64-encoded. Responses have 64-bit integers as strings, and omit
fields that have their default value. A *stream* is a sequence of JSON objects, and each response in one is
wrapped as `{"result": ...}`. The `twistedetcdpb` services are extensions that etcd does not have.
"""


def fields(message: type[Message], is_stream: bool) -> str:
    """Return the table cell that describes a request or response body."""
    names = ", ".join(f"`{field.name}`" for field in message.DESCRIPTOR.fields) or "None"
    return f"Stream: {names}" if is_stream else names


def lines() -> Iterator[str]:
    """Yield a table of routes for each gRPC service."""
    methods = {url: METHODS[path] for url, path in GRPC_METHOD_BY_URL.items()}
    for service in dict.fromkeys(method.service for method in methods.values()):
        yield f"\n## {service}\n"
        yield "| Route | gRPC method | Request fields | Response fields |\n| --- | --- | --- | --- |"
        for url, method in methods.items():
            if method.service == service:
                request = fields(method.request, method.client_streaming)
                response = fields(method.response, method.server_streaming)
                yield f"| `/v3/{url}` | `{method.name}` | {request} | {response} |"


def json_routes_page() -> str:
    """Return the route reference as Markdown."""
    return HEAD + "\n".join(lines()) + "\n"


if __name__ == "__main__":
    print(json_routes_page(), end="")
