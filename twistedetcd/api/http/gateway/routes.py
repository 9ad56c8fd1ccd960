"""The mapping from gateway URLs to gRPC methods."""

from collections.abc import Mapping
from types import MappingProxyType

from twistedetcd.pb.rpcs import RPCS

GRPC_METHOD_BY_URL: Mapping[str, str] = MappingProxyType(
    {route: path for path, rpc in RPCS.items() for route in rpc.routes}
)
"""gRPC method by URL path after ``/v3/``. All routes use POST."""
