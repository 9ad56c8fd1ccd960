"""A registry of gRPC methods, built from the protobuf descriptors at import time."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from twistedetcd.pb import backup_pb2, health_pb2, inspect_pb2, rpc_pb2, v3election_pb2, v3lock_pb2


@dataclass(frozen=True, slots=True)
class Method:
    """A gRPC method's signature.  ``service`` is fully qualified, such as ``etcdserverpb.KV``."""

    service: str
    name: str
    request: type[Message]
    response: type[Message]
    client_streaming: bool
    server_streaming: bool

    @property
    def path(self) -> str:
        """The ``:path`` of a call, such as ``/etcdserverpb.KV/Range``."""
        return f"/{self.service}/{self.name}"


def _rpc_methods_in_file(file: FileDescriptor) -> Iterator[Method]:
    # Read the streaming flags from the proto, because some protobuf versions omit them from descriptors.
    proto = FileDescriptorProto()
    file.CopyToProto(proto)
    for service_proto in proto.service:
        service = file.services_by_name[service_proto.name]
        for method_proto in service_proto.method:
            method = service.methods_by_name[method_proto.name]
            yield Method(
                service=service.full_name,
                name=method.name,
                request=GetMessageClass(method.input_type),
                response=GetMessageClass(method.output_type),
                client_streaming=method_proto.client_streaming,
                server_streaming=method_proto.server_streaming,
            )


METHODS: Mapping[str, Method] = MappingProxyType(
    {
        method.path: method
        for module in (rpc_pb2, v3lock_pb2, v3election_pb2, health_pb2, inspect_pb2, backup_pb2)
        for method in _rpc_methods_in_file(module.DESCRIPTOR)
    }
)
"""All gRPC methods, by request path."""
