from holdfast._wire import common_pb2 as _common_pb2
from holdfast._wire import state_pb2 as _state_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RemoveObjectRequest(_message.Message):
    __slots__ = ("context", "namespace", "object_id", "force", "fences")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    OBJECT_ID_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    FENCES_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    object_id: int
    force: bool
    fences: _containers.RepeatedCompositeFieldContainer[_common_pb2.Fence]
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., object_id: _Optional[int] = ..., force: bool = ..., fences: _Optional[_Iterable[_Union[_common_pb2.Fence, _Mapping[str, _Any]]]] = ...) -> None: ...

class RemoveObjectResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RemoveChangeSourceRequest(_message.Message):
    __slots__ = ("context", "namespace", "changesource_id")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    CHANGESOURCE_ID_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    changesource_id: int
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., changesource_id: _Optional[int] = ...) -> None: ...

class RemoveChangeSourceResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RemoveMasterRequest(_message.Message):
    __slots__ = ("context", "namespace", "master_id")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    MASTER_ID_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    master_id: int
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ..., master_id: _Optional[int] = ...) -> None: ...

class RemoveMasterResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RemoveNamespaceRequest(_message.Message):
    __slots__ = ("context", "namespace")
    CONTEXT_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    context: _common_pb2.WriteContext
    namespace: str
    def __init__(self, context: _Optional[_Union[_common_pb2.WriteContext, _Mapping[str, _Any]]] = ..., namespace: _Optional[str] = ...) -> None: ...

class RemoveNamespaceResponse(_message.Message):
    __slots__ = ("header", "is_complete")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    is_complete: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., is_complete: bool = ...) -> None: ...

class ListRemovedObjectsRequest(_message.Message):
    __slots__ = ("namespace", "from_revision", "after_object_id")
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    FROM_REVISION_FIELD_NUMBER: _ClassVar[int]
    AFTER_OBJECT_ID_FIELD_NUMBER: _ClassVar[int]
    namespace: str
    from_revision: int
    after_object_id: int
    def __init__(self, namespace: _Optional[str] = ..., from_revision: _Optional[int] = ..., after_object_id: _Optional[int] = ...) -> None: ...

class ListRemovedObjectsResponse(_message.Message):
    __slots__ = ("header", "objects", "more")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    OBJECTS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    objects: _containers.RepeatedCompositeFieldContainer[_state_pb2.ObjectItem]
    more: bool
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., objects: _Optional[_Iterable[_Union[_state_pb2.ObjectItem, _Mapping[str, _Any]]]] = ..., more: bool = ...) -> None: ...
