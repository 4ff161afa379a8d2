from holdfast._wire import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MoveStage(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MOVE_STAGE_UNSPECIFIED: _ClassVar[MoveStage]
    MOVE_STAGE_STOPPING: _ClassVar[MoveStage]
    MOVE_STAGE_STARTING: _ClassVar[MoveStage]
    MOVE_STAGE_DONE: _ClassVar[MoveStage]
    MOVE_STAGE_MISSED: _ClassVar[MoveStage]
MOVE_STAGE_UNSPECIFIED: MoveStage
MOVE_STAGE_STOPPING: MoveStage
MOVE_STAGE_STARTING: MoveStage
MOVE_STAGE_DONE: MoveStage
MOVE_STAGE_MISSED: MoveStage

class BeginMoveRequest(_message.Message):
    __slots__ = ("context", "namespace", "changesource_id", "lease_id", "wait_ms")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    changesource_id: int
    lease_id: int
    wait_ms: int
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., changesource_id: _Optional[int] = ..., lease_id: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class BeginMoveResponse(_message.Message):
    __slots__ = ("header", "token")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    token: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., token: _Optional[int] = ...) -> None: ...

class GetMoveRequest(_message.Message):
    __slots__ = ("read", "namespace", "changesource_id", "lease_id", "token")
    READ_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    namespace: str
    changesource_id: int
    lease_id: int
    token: int
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., changesource_id: _Optional[int] = ..., lease_id: _Optional[int] = ..., token: _Optional[int] = ...) -> None: ...

class GetMoveResponse(_message.Message):
    __slots__ = ("header", "stage", "token", "has_killed")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    STAGE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    HAS_KILLED_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    stage: MoveStage
    token: int
    has_killed: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., stage: _Optional[_Union[MoveStage, str]] = ..., token: _Optional[int] = ..., has_killed: bool = ...) -> None: ...

class AnswerMovesRequest(_message.Message):
    __slots__ = ("context", "namespace", "changesource_id", "lease_id", "token", "has_killed")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    HAS_KILLED_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    changesource_id: int
    lease_id: int
    token: int
    has_killed: bool
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., changesource_id: _Optional[int] = ..., lease_id: _Optional[int] = ..., token: _Optional[int] = ..., has_killed: bool = ...) -> None: ...

class AnswerMovesResponse(_message.Message):
    __slots__ = ("header", "release_within_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RELEASE_WITHIN_MS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    release_within_ms: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., release_within_ms: _Optional[int] = ...) -> None: ...

class ListContestsRequest(_message.Message):
    __slots__ = ("read", "namespace", "changesource_id")
    READ_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    namespace: str
    changesource_id: int
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., changesource_id: _Optional[int] = ...) -> None: ...

class ListContestsResponse(_message.Message):
    __slots__ = ("header", "contests")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CONTESTS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    contests: _containers.RepeatedCompositeFieldContainer[Contest]
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., contests: _Optional[_Iterable[_Union[Contest, _Mapping[str, _Any]]]] = ...) -> None: ...

class Contest(_message.Message):
    __slots__ = ("changesource_id", "name", "token", "owner", "is_confirmed", "waiters", "target_lease_id")
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    IS_CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    TARGET_LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    changesource_id: int
    name: str
    token: int
    owner: Contender
    is_confirmed: bool
    waiters: _containers.RepeatedCompositeFieldContainer[Contender]
    target_lease_id: int
    def __init__(self, changesource_id: _Optional[int] = ..., name: _Optional[str] = ..., token: _Optional[int] = ..., owner: _Optional[_Union[Contender, _Mapping[str, _Any]]] = ..., is_confirmed: bool = ..., waiters: _Optional[_Iterable[_Union[Contender, _Mapping[str, _Any]]]] = ..., target_lease_id: _Optional[int] = ...) -> None: ...

class Contender(_message.Message):
    __slots__ = ("master_name", "lease_id", "ttl_ms", "lease_remaining_ms", "answers_moves")
    MASTER_NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_MOVES_FIELD_NUMBER: _ClassVar[int]
    master_name: str
    lease_id: int
    ttl_ms: int
    lease_remaining_ms: int
    answers_moves: bool
    def __init__(self, master_name: _Optional[str] = ..., lease_id: _Optional[int] = ..., ttl_ms: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., answers_moves: bool = ...) -> None: ...
