# Made from inspect.proto by `make proto`: change that file, not this one.
# libprotoc 35.1
from twistedetcd.pb import kv_pb2 as _kv_pb2
from twistedetcd.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class BrowseRequest(_message.Message):
    __slots__ = ("prefix", "revision", "start", "limit", "search")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    revision: int
    start: bytes
    limit: int
    search: bytes
    def __init__(self, prefix: _Optional[bytes] = ..., revision: _Optional[int] = ..., start: _Optional[bytes] = ..., limit: _Optional[int] = ..., search: _Optional[bytes] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("key", "is_prefix", "keys")
    KEY_FIELD_NUMBER: _ClassVar[int]
    IS_PREFIX_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    is_prefix: bool
    keys: int
    def __init__(self, key: _Optional[bytes] = ..., is_prefix: _Optional[bool] = ..., keys: _Optional[int] = ...) -> None: ...

class BrowseResponse(_message.Message):
    __slots__ = ("header", "entries", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    next: bytes
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., next: _Optional[bytes] = ...) -> None: ...

class ChangesRequest(_message.Message):
    __slots__ = ("key", "is_prefix", "revision", "limit")
    KEY_FIELD_NUMBER: _ClassVar[int]
    IS_PREFIX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    is_prefix: bool
    revision: int
    limit: int
    def __init__(self, key: _Optional[bytes] = ..., is_prefix: _Optional[bool] = ..., revision: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class RevisionChanges(_message.Message):
    __slots__ = ("revision", "time_ms", "puts", "deletes", "kv")
    REVISION_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    KV_FIELD_NUMBER: _ClassVar[int]
    revision: int
    time_ms: int
    puts: int
    deletes: int
    kv: _kv_pb2.KeyValue
    def __init__(self, revision: _Optional[int] = ..., time_ms: _Optional[int] = ..., puts: _Optional[int] = ..., deletes: _Optional[int] = ..., kv: _Optional[_Union[_kv_pb2.KeyValue, _Mapping]] = ...) -> None: ...

class ChangesResponse(_message.Message):
    __slots__ = ("header", "changes", "next")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    changes: _containers.RepeatedCompositeFieldContainer[RevisionChanges]
    next: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., changes: _Optional[_Iterable[_Union[RevisionChanges, _Mapping]]] = ..., next: _Optional[int] = ...) -> None: ...

class UsageRequest(_message.Message):
    __slots__ = ("prefix", "depth", "limit")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    depth: int
    limit: int
    def __init__(self, prefix: _Optional[bytes] = ..., depth: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class PrefixUsage(_message.Message):
    __slots__ = ("prefix", "keys", "live_bytes", "history_bytes")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LIVE_BYTES_FIELD_NUMBER: _ClassVar[int]
    HISTORY_BYTES_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    keys: int
    live_bytes: int
    history_bytes: int
    def __init__(self, prefix: _Optional[bytes] = ..., keys: _Optional[int] = ..., live_bytes: _Optional[int] = ..., history_bytes: _Optional[int] = ...) -> None: ...

class UsageResponse(_message.Message):
    __slots__ = ("header", "rows", "total", "omitted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    rows: _containers.RepeatedCompositeFieldContainer[PrefixUsage]
    total: PrefixUsage
    omitted: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., rows: _Optional[_Iterable[_Union[PrefixUsage, _Mapping]]] = ..., total: _Optional[_Union[PrefixUsage, _Mapping]] = ..., omitted: _Optional[int] = ...) -> None: ...

class TimesRequest(_message.Message):
    __slots__ = ("revisions", "time_ms", "age_ms")
    REVISIONS_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    revisions: _containers.RepeatedScalarFieldContainer[int]
    time_ms: int
    age_ms: int
    def __init__(self, revisions: _Optional[_Iterable[int]] = ..., time_ms: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class TimesResponse(_message.Message):
    __slots__ = ("header", "times_ms", "revision", "oldest_time_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TIMES_MS_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    OLDEST_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    times_ms: _containers.RepeatedScalarFieldContainer[int]
    revision: int
    oldest_time_ms: int
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., times_ms: _Optional[_Iterable[int]] = ..., revision: _Optional[int] = ..., oldest_time_ms: _Optional[int] = ...) -> None: ...

class TopRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ClientLoad(_message.Message):
    __slots__ = ("member", "address", "last_port", "user", "watches", "requests", "received_bytes", "sent_bytes", "requests_per_second", "received_bytes_per_second", "sent_bytes_per_second")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LAST_PORT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_PER_SECOND_FIELD_NUMBER: _ClassVar[int]
    member: str
    address: str
    last_port: int
    user: str
    watches: int
    requests: int
    received_bytes: int
    sent_bytes: int
    requests_per_second: int
    received_bytes_per_second: int
    sent_bytes_per_second: int
    def __init__(self, member: _Optional[str] = ..., address: _Optional[str] = ..., last_port: _Optional[int] = ..., user: _Optional[str] = ..., watches: _Optional[int] = ..., requests: _Optional[int] = ..., received_bytes: _Optional[int] = ..., sent_bytes: _Optional[int] = ..., requests_per_second: _Optional[int] = ..., received_bytes_per_second: _Optional[int] = ..., sent_bytes_per_second: _Optional[int] = ...) -> None: ...

class TopResponse(_message.Message):
    __slots__ = ("header", "clients", "missing_members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CLIENTS_FIELD_NUMBER: _ClassVar[int]
    MISSING_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    clients: _containers.RepeatedCompositeFieldContainer[ClientLoad]
    missing_members: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., clients: _Optional[_Iterable[_Union[ClientLoad, _Mapping]]] = ..., missing_members: _Optional[_Iterable[str]] = ...) -> None: ...

class OverviewRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MemberOverview(_message.Message):
    __slots__ = ("ID", "name", "client_urls", "is_learner", "error", "applied_index", "size_bytes", "used_bytes", "quota_bytes", "requests", "pending_actions", "release")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    CLIENT_URLS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    PENDING_ACTIONS_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    ID: int
    name: str
    client_urls: _containers.RepeatedScalarFieldContainer[str]
    is_learner: bool
    error: str
    applied_index: int
    size_bytes: int
    used_bytes: int
    quota_bytes: int
    requests: int
    pending_actions: _containers.RepeatedScalarFieldContainer[str]
    release: str
    def __init__(self, ID: _Optional[int] = ..., name: _Optional[str] = ..., client_urls: _Optional[_Iterable[str]] = ..., is_learner: _Optional[bool] = ..., error: _Optional[str] = ..., applied_index: _Optional[int] = ..., size_bytes: _Optional[int] = ..., used_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., requests: _Optional[int] = ..., pending_actions: _Optional[_Iterable[str]] = ..., release: _Optional[str] = ...) -> None: ...

class OverviewResponse(_message.Message):
    __slots__ = ("header", "members", "leader", "alarms", "oldest_revision", "is_auth_disabled")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    OLDEST_REVISION_FIELD_NUMBER: _ClassVar[int]
    IS_AUTH_DISABLED_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[MemberOverview]
    leader: int
    alarms: _containers.RepeatedCompositeFieldContainer[_rpc_pb2.AlarmMember]
    oldest_revision: int
    is_auth_disabled: bool
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[MemberOverview, _Mapping]]] = ..., leader: _Optional[int] = ..., alarms: _Optional[_Iterable[_Union[_rpc_pb2.AlarmMember, _Mapping]]] = ..., oldest_revision: _Optional[int] = ..., is_auth_disabled: _Optional[bool] = ...) -> None: ...

class WarningsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MemberWarning(_message.Message):
    __slots__ = ("kind", "message", "subject")
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    kind: str
    message: str
    subject: str
    def __init__(self, kind: _Optional[str] = ..., message: _Optional[str] = ..., subject: _Optional[str] = ...) -> None: ...

class MemberWarnings(_message.Message):
    __slots__ = ("ID", "name", "error", "is_unchecked", "warnings", "is_learner", "release")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    IS_UNCHECKED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    IS_LEARNER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    ID: int
    name: str
    error: str
    is_unchecked: bool
    warnings: _containers.RepeatedCompositeFieldContainer[MemberWarning]
    is_learner: bool
    release: str
    def __init__(self, ID: _Optional[int] = ..., name: _Optional[str] = ..., error: _Optional[str] = ..., is_unchecked: _Optional[bool] = ..., warnings: _Optional[_Iterable[_Union[MemberWarning, _Mapping]]] = ..., is_learner: _Optional[bool] = ..., release: _Optional[str] = ...) -> None: ...

class WarningsResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[MemberWarnings]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., members: _Optional[_Iterable[_Union[MemberWarnings, _Mapping]]] = ...) -> None: ...
