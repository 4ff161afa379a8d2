from holdfast._wire import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class InitStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    INIT_STEP_UNSPECIFIED: _ClassVar[InitStep]
    INIT_STEP_CHECK: _ClassVar[InitStep]
    INIT_STEP_ACCEPT: _ClassVar[InitStep]
    INIT_STEP_FOUND: _ClassVar[InitStep]
INIT_STEP_UNSPECIFIED: InitStep
INIT_STEP_CHECK: InitStep
INIT_STEP_ACCEPT: InitStep
INIT_STEP_FOUND: InitStep

class InitRequest(_message.Message):
    __slots__ = ("step", "names", "name", "founder")
    STEP_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    FOUNDER_FIELD_NUMBER: _ClassVar[int]
    step: InitStep
    names: _containers.RepeatedScalarFieldContainer[str]
    name: str
    founder: int
    def __init__(self, step: _Optional[_Union[InitStep, str]] = ..., names: _Optional[_Iterable[str]] = ..., name: _Optional[str] = ..., founder: _Optional[int] = ...) -> None: ...

class InitResponse(_message.Message):
    __slots__ = ("header", "cluster_id", "founded", "incarnation", "accepted")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    FOUNDED_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ACCEPTED_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    cluster_id: str
    founded: _containers.RepeatedScalarFieldContainer[str]
    incarnation: int
    accepted: int
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., cluster_id: _Optional[str] = ..., founded: _Optional[_Iterable[str]] = ..., incarnation: _Optional[int] = ..., accepted: _Optional[int] = ...) -> None: ...

class GetSeedRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetSeedResponse(_message.Message):
    __slots__ = ("header", "valid", "names")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    VALID_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    valid: bool
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., valid: bool = ..., names: _Optional[_Iterable[str]] = ...) -> None: ...

class ChangeSeedRequest(_message.Message):
    __slots__ = ("secret_hash", "admit", "revoke")
    SECRET_HASH_FIELD_NUMBER: _ClassVar[int]
    ADMIT_FIELD_NUMBER: _ClassVar[int]
    REVOKE_FIELD_NUMBER: _ClassVar[int]
    secret_hash: bytes
    admit: _containers.RepeatedScalarFieldContainer[str]
    revoke: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, secret_hash: _Optional[bytes] = ..., admit: _Optional[_Iterable[str]] = ..., revoke: _Optional[_Iterable[str]] = ...) -> None: ...

class ChangeSeedResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...
