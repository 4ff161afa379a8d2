from holdfast._wire import common_pb2 as _common_pb2
from holdfast._wire import health_pb2 as _health_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ROLE_UNSPECIFIED: _ClassVar[Role]
    ROLE_LEADER: _ClassVar[Role]
    ROLE_FOLLOWER: _ClassVar[Role]
    ROLE_CANDIDATE: _ClassVar[Role]
    ROLE_LEARNER: _ClassVar[Role]
ROLE_UNSPECIFIED: Role
ROLE_LEADER: Role
ROLE_FOLLOWER: Role
ROLE_CANDIDATE: Role
ROLE_LEARNER: Role

class OpenSessionRequest(_message.Message):
    __slots__ = ("idle_ms",)
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    idle_ms: int
    def __init__(self, idle_ms: _Optional[int] = ...) -> None: ...

class OpenSessionResponse(_message.Message):
    __slots__ = ("header", "session_id", "idle_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    session_id: int
    idle_ms: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., session_id: _Optional[int] = ..., idle_ms: _Optional[int] = ...) -> None: ...

class KeepSessionRequest(_message.Message):
    __slots__ = ("context",)
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ...) -> None: ...

class KeepSessionResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class CloseSessionRequest(_message.Message):
    __slots__ = ("session_id",)
    SESSION_ID_FIELD_NUMBER: _ClassVar[int]
    session_id: int
    def __init__(self, session_id: _Optional[int] = ...) -> None: ...

class CloseSessionResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class GetLoadRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetLoadResponse(_message.Message):
    __slots__ = ("header", "callers")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CALLERS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    callers: _containers.RepeatedCompositeFieldContainer[CallerLoad]
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., callers: _Optional[_Iterable[_Union[CallerLoad, _Mapping[str, _Any]]]] = ...) -> None: ...

class CallerLoad(_message.Message):
    __slots__ = ("caller", "namespace", "reads", "writes", "received_bytes", "sent_bytes", "refusals")
    CALLER_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    WRITES_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    REFUSALS_FIELD_NUMBER: _ClassVar[int]
    caller: str
    namespace: str
    reads: int
    writes: int
    received_bytes: int
    sent_bytes: int
    refusals: int
    def __init__(self, caller: _Optional[str] = ..., namespace: _Optional[str] = ..., reads: _Optional[int] = ..., writes: _Optional[int] = ..., received_bytes: _Optional[int] = ..., sent_bytes: _Optional[int] = ..., refusals: _Optional[int] = ...) -> None: ...

class ListNamespacesRequest(_message.Message):
    __slots__ = ("read", "after_name", "only_withheld", "only_name")
    READ_FIELD_NUMBER: _ClassVar[int]
    AFTER_NAME_FIELD_NUMBER: _ClassVar[int]
    ONLY_WITHHELD_FIELD_NUMBER: _ClassVar[int]
    ONLY_NAME_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    after_name: str
    only_withheld: bool
    only_name: str
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ..., after_name: _Optional[str] = ..., only_withheld: bool = ..., only_name: _Optional[str] = ...) -> None: ...

class ListNamespacesResponse(_message.Message):
    __slots__ = ("header", "namespaces", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NAMESPACES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    namespaces: _containers.RepeatedCompositeFieldContainer[NamespaceUsage]
    more: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., namespaces: _Optional[_Iterable[_Union[NamespaceUsage, _Mapping[str, _Any]]]] = ..., more: bool = ...) -> None: ...

class NamespaceUsage(_message.Message):
    __slots__ = ("name", "bytes", "objects", "values", "variables", "stored_objects", "masters", "changesources", "locks", "withheld", "is_being_removed")
    NAME_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    VARIABLES_FIELD_NUMBER: _ClassVar[int]
    STORED_OBJECTS_FIELD_NUMBER: _ClassVar[int]
    MASTERS_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCES_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    IS_BEING_REMOVED_FIELD_NUMBER: _ClassVar[int]
    name: str
    bytes: int
    objects: Amount
    values: Amount
    variables: Amount
    stored_objects: Amount
    masters: Amount
    changesources: Amount
    locks: Amount
    withheld: WithheldLocks
    is_being_removed: bool
    def __init__(self, name: _Optional[str] = ..., bytes: _Optional[int] = ..., objects: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., values: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., variables: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., stored_objects: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., masters: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., changesources: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., locks: _Optional[_Union[Amount, _Mapping[str, _Any]]] = ..., withheld: _Optional[_Union[WithheldLocks, _Mapping[str, _Any]]] = ..., is_being_removed: bool = ...) -> None: ...

class Amount(_message.Message):
    __slots__ = ("count", "bytes")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    BYTES_FIELD_NUMBER: _ClassVar[int]
    count: int
    bytes: int
    def __init__(self, count: _Optional[int] = ..., bytes: _Optional[int] = ...) -> None: ...

class WithheldLocks(_message.Message):
    __slots__ = ("count", "first_name", "remaining_ms")
    COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_NAME_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    count: int
    first_name: str
    remaining_ms: int
    def __init__(self, count: _Optional[int] = ..., first_name: _Optional[str] = ..., remaining_ms: _Optional[int] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("header", "role", "ready", "last_log_index", "applied_index", "purged_index", "clock_ms", "members", "alarms", "changesources", "changesources_owned", "masters_alive", "version", "state_digest", "leader_since_unix_ms", "log_syncs", "log_entries", "requests_proposed", "snapshots_sent", "snapshots_installed", "process_syncs", "watches")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    LAST_LOG_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    PURGED_INDEX_FIELD_NUMBER: _ClassVar[int]
    CLOCK_MS_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCES_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCES_OWNED_FIELD_NUMBER: _ClassVar[int]
    MASTERS_ALIVE_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    STATE_DIGEST_FIELD_NUMBER: _ClassVar[int]
    LEADER_SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    LOG_SYNCS_FIELD_NUMBER: _ClassVar[int]
    LOG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    REQUESTS_PROPOSED_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_SENT_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOTS_INSTALLED_FIELD_NUMBER: _ClassVar[int]
    PROCESS_SYNCS_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    role: Role
    ready: bool
    last_log_index: int
    applied_index: int
    purged_index: int
    clock_ms: int
    members: _containers.RepeatedCompositeFieldContainer[Member]
    alarms: _containers.RepeatedScalarFieldContainer[str]
    changesources: int
    changesources_owned: int
    masters_alive: int
    version: str
    state_digest: bytes
    leader_since_unix_ms: int
    log_syncs: int
    log_entries: int
    requests_proposed: int
    snapshots_sent: int
    snapshots_installed: int
    process_syncs: int
    watches: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., role: _Optional[_Union[Role, str]] = ..., ready: bool = ..., last_log_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., purged_index: _Optional[int] = ..., clock_ms: _Optional[int] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping[str, _Any]]]] = ..., alarms: _Optional[_Iterable[str]] = ..., changesources: _Optional[int] = ..., changesources_owned: _Optional[int] = ..., masters_alive: _Optional[int] = ..., version: _Optional[str] = ..., state_digest: _Optional[bytes] = ..., leader_since_unix_ms: _Optional[int] = ..., log_syncs: _Optional[int] = ..., log_entries: _Optional[int] = ..., requests_proposed: _Optional[int] = ..., snapshots_sent: _Optional[int] = ..., snapshots_installed: _Optional[int] = ..., process_syncs: _Optional[int] = ..., watches: _Optional[int] = ...) -> None: ...

class GetHealthRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetHealthResponse(_message.Message):
    __slots__ = ("header", "health")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    health: _health_pb2.ClusterHealth
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., health: _Optional[_Union[_health_pb2.ClusterHealth, _Mapping[str, _Any]]] = ...) -> None: ...

class Member(_message.Message):
    __slots__ = ("node_id", "client_endpoint", "peer_endpoint", "voter", "leader", "matched_index", "silent_ms")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    PEER_ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    VOTER_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    MATCHED_INDEX_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    client_endpoint: str
    peer_endpoint: str
    voter: bool
    leader: bool
    matched_index: int
    silent_ms: int
    def __init__(self, node_id: _Optional[int] = ..., client_endpoint: _Optional[str] = ..., peer_endpoint: _Optional[str] = ..., voter: bool = ..., leader: bool = ..., matched_index: _Optional[int] = ..., silent_ms: _Optional[int] = ...) -> None: ...

class ListMembersRequest(_message.Message):
    __slots__ = ("read",)
    READ_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ...) -> None: ...

class ListMembersResponse(_message.Message):
    __slots__ = ("header", "members")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    members: _containers.RepeatedCompositeFieldContainer[Member]
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., members: _Optional[_Iterable[_Union[Member, _Mapping[str, _Any]]]] = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("node_id", "incarnation", "client_endpoint", "peer_endpoint", "learner_only")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    CLIENT_ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    PEER_ENDPOINT_FIELD_NUMBER: _ClassVar[int]
    LEARNER_ONLY_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    incarnation: int
    client_endpoint: str
    peer_endpoint: str
    learner_only: bool
    def __init__(self, node_id: _Optional[int] = ..., incarnation: _Optional[int] = ..., client_endpoint: _Optional[str] = ..., peer_endpoint: _Optional[str] = ..., learner_only: bool = ...) -> None: ...

class JoinResponse(_message.Message):
    __slots__ = ("header", "node_id", "cluster_id")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    node_id: int
    cluster_id: str
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., node_id: _Optional[int] = ..., cluster_id: _Optional[str] = ...) -> None: ...

class RemoveMemberRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    def __init__(self, node_id: _Optional[int] = ...) -> None: ...

class RemoveMemberResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class MoveLeadRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    def __init__(self, node_id: _Optional[int] = ...) -> None: ...

class MoveLeadResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...
