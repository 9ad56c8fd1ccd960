"""
The private descriptor pool of the generated modules.

The default pool allows only one definition of ``etcdserverpb.RangeRequest``.  A private pool lets an
application also import another etcd client.  The two sets of classes are distinct: exchange serialized bytes.
"""

from typing import Any

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message_factory import GetMessageClass

DESCRIPTOR_POOL = DescriptorPool()
"""The descriptor pool for this package's messages."""


def define(namespace: dict[str, Any], serialized_file: bytes) -> None:
    """
    Define the messages and enums of a serialized ``FileDescriptorProto`` in a module's ``globals()``.

    The file's dependencies must already be defined.
    """
    file: FileDescriptor = DESCRIPTOR_POOL.AddSerializedFile(serialized_file)
    namespace["DESCRIPTOR"] = file
    for name, enum in file.enum_types_by_name.items():
        namespace[name] = EnumTypeWrapper(enum)
        for value in enum.values:
            namespace[value.name] = value.number
    for name, message in file.message_types_by_name.items():
        namespace[name] = GetMessageClass(message)
        namespace[name].__module__ = namespace["__name__"]
