# Made from backup.proto by `make proto`: change that file, not this one.
# libprotoc 35.1
from twistedetcd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BackupNowRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class BackupNowResponse(_message.Message):
    __slots__ = ("header", "revision", "file")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    revision: int
    file: str
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., revision: _Optional[int] = ..., file: _Optional[str] = ...) -> None: ...
