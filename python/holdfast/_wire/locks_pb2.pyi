from holdfast._wire import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Lock(_message.Message):
    __slots__ = ("name", "slots", "slot_names", "holders", "waiting_lease_ids", "capacity", "waiters")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    SLOT_NAMES_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    WAITING_LEASE_IDS_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    slots: int
    slot_names: _containers.RepeatedScalarFieldContainer[str]
    holders: _containers.RepeatedCompositeFieldContainer[LockHolder]
    waiting_lease_ids: _containers.RepeatedScalarFieldContainer[int]
    capacity: int
    waiters: _containers.RepeatedCompositeFieldContainer[LockWaiter]
    def __init__(self, name: _Optional[str] = ..., slots: _Optional[int] = ..., slot_names: _Optional[_Iterable[str]] = ..., holders: _Optional[_Iterable[_Union[LockHolder, _Mapping[str, _Any]]]] = ..., waiting_lease_ids: _Optional[_Iterable[int]] = ..., capacity: _Optional[int] = ..., waiters: _Optional[_Iterable[_Union[LockWaiter, _Mapping[str, _Any]]]] = ...) -> None: ...

class LockHolder(_message.Message):
    __slots__ = ("slot", "lease_id", "token", "lease_remaining_ms", "weight", "requester", "since_unix_ms")
    SLOT_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    LEASE_REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    REQUESTER_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    slot: int
    lease_id: int
    token: int
    lease_remaining_ms: int
    weight: int
    requester: Requester
    since_unix_ms: int
    def __init__(self, slot: _Optional[int] = ..., lease_id: _Optional[int] = ..., token: _Optional[int] = ..., lease_remaining_ms: _Optional[int] = ..., weight: _Optional[int] = ..., requester: _Optional[_Union[Requester, _Mapping[str, _Any]]] = ..., since_unix_ms: _Optional[int] = ...) -> None: ...

class LockWaiter(_message.Message):
    __slots__ = ("lease_id", "weight", "requester", "since_unix_ms")
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    REQUESTER_FIELD_NUMBER: _ClassVar[int]
    SINCE_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    lease_id: int
    weight: int
    requester: Requester
    since_unix_ms: int
    def __init__(self, lease_id: _Optional[int] = ..., weight: _Optional[int] = ..., requester: _Optional[_Union[Requester, _Mapping[str, _Any]]] = ..., since_unix_ms: _Optional[int] = ...) -> None: ...

class Requester(_message.Message):
    __slots__ = ("host", "pid", "label")
    HOST_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    host: str
    pid: int
    label: str
    def __init__(self, host: _Optional[str] = ..., pid: _Optional[int] = ..., label: _Optional[str] = ...) -> None: ...

class OpenLockLeaseRequest(_message.Message):
    __slots__ = ("context", "namespace", "ttl_ms", "grace_ms")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    GRACE_MS_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    ttl_ms: int
    grace_ms: int
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., grace_ms: _Optional[int] = ...) -> None: ...

class OpenLockLeaseResponse(_message.Message):
    __slots__ = ("header", "lease_id")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    lease_id: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., lease_id: _Optional[int] = ...) -> None: ...

class AcquireRequest(_message.Message):
    __slots__ = ("context", "namespace", "name", "lease_id", "slots", "slot_names", "only_free", "first_lease_id", "capacity", "weight", "requester")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    SLOT_NAMES_FIELD_NUMBER: _ClassVar[int]
    ONLY_FREE_FIELD_NUMBER: _ClassVar[int]
    FIRST_LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    CAPACITY_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    REQUESTER_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    name: str
    lease_id: int
    slots: int
    slot_names: _containers.RepeatedScalarFieldContainer[str]
    only_free: bool
    first_lease_id: int
    capacity: int
    weight: int
    requester: Requester
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., name: _Optional[str] = ..., lease_id: _Optional[int] = ..., slots: _Optional[int] = ..., slot_names: _Optional[_Iterable[str]] = ..., only_free: bool = ..., first_lease_id: _Optional[int] = ..., capacity: _Optional[int] = ..., weight: _Optional[int] = ..., requester: _Optional[_Union[Requester, _Mapping[str, _Any]]] = ...) -> None: ...

class AcquireResponse(_message.Message):
    __slots__ = ("header", "granted", "waiting", "taken", "withheld_ms")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    GRANTED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_MS_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    granted: LockGranted
    waiting: WaitingForLock
    taken: LockTaken
    withheld_ms: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., granted: _Optional[_Union[LockGranted, _Mapping[str, _Any]]] = ..., waiting: _Optional[_Union[WaitingForLock, _Mapping[str, _Any]]] = ..., taken: _Optional[_Union[LockTaken, _Mapping[str, _Any]]] = ..., withheld_ms: _Optional[int] = ...) -> None: ...

class LockGranted(_message.Message):
    __slots__ = ("token", "slot")
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    token: int
    slot: int
    def __init__(self, token: _Optional[int] = ..., slot: _Optional[int] = ...) -> None: ...

class WaitingForLock(_message.Message):
    __slots__ = ("ahead",)
    AHEAD_FIELD_NUMBER: _ClassVar[int]
    ahead: int
    def __init__(self, ahead: _Optional[int] = ...) -> None: ...

class LockTaken(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ReleaseLockRequest(_message.Message):
    __slots__ = ("context", "namespace", "name", "token", "by_holder")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BY_HOLDER_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    name: str
    token: int
    by_holder: bool
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., name: _Optional[str] = ..., token: _Optional[int] = ..., by_holder: bool = ...) -> None: ...

class ReleaseLockResponse(_message.Message):
    __slots__ = ("header", "released")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    released: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., released: bool = ...) -> None: ...

class StopWaitingRequest(_message.Message):
    __slots__ = ("context", "namespace", "name", "lease_id")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LEASE_ID_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    name: str
    lease_id: int
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., name: _Optional[str] = ..., lease_id: _Optional[int] = ...) -> None: ...

class StopWaitingResponse(_message.Message):
    __slots__ = ("header", "waited")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    WAITED_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    waited: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., waited: bool = ...) -> None: ...

class GetLockRequest(_message.Message):
    __slots__ = ("read", "namespace", "name")
    READ_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    namespace: str
    name: str
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., name: _Optional[str] = ...) -> None: ...

class GetLockResponse(_message.Message):
    __slots__ = ("header", "lock")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOCK_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    lock: Lock
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., lock: _Optional[_Union[Lock, _Mapping[str, _Any]]] = ...) -> None: ...

class ListLocksRequest(_message.Message):
    __slots__ = ("read", "namespace", "after_name")
    READ_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    AFTER_NAME_FIELD_NUMBER: _ClassVar[int]
    read: _common_pb2.ReadOptions
    namespace: str
    after_name: str
    def __init__(self, read: _Optional[_Union[_common_pb2.ReadOptions, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., after_name: _Optional[str] = ...) -> None: ...

class ListLocksResponse(_message.Message):
    __slots__ = ("header", "locks", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    locks: _containers.RepeatedCompositeFieldContainer[Lock]
    more: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., locks: _Optional[_Iterable[_Union[Lock, _Mapping[str, _Any]]]] = ..., more: bool = ...) -> None: ...
