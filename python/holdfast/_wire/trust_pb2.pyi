from holdfast._wire import common_pb2 as _common_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Security(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SECURITY_UNSPECIFIED: _ClassVar[Security]
    SECURITY_SECURED: _ClassVar[Security]
    SECURITY_LOOPBACK: _ClassVar[Security]
    SECURITY_INSECURE: _ClassVar[Security]

class CredentialRole(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CREDENTIAL_ROLE_UNSPECIFIED: _ClassVar[CredentialRole]
    CREDENTIAL_ROLE_ADMIN: _ClassVar[CredentialRole]
    CREDENTIAL_ROLE_CLIENT: _ClassVar[CredentialRole]
    CREDENTIAL_ROLE_READ_ONLY: _ClassVar[CredentialRole]
    CREDENTIAL_ROLE_MONITOR: _ClassVar[CredentialRole]
SECURITY_UNSPECIFIED: Security
SECURITY_SECURED: Security
SECURITY_LOOPBACK: Security
SECURITY_INSECURE: Security
CREDENTIAL_ROLE_UNSPECIFIED: CredentialRole
CREDENTIAL_ROLE_ADMIN: CredentialRole
CREDENTIAL_ROLE_CLIENT: CredentialRole
CREDENTIAL_ROLE_READ_ONLY: CredentialRole
CREDENTIAL_ROLE_MONITOR: CredentialRole

class Credential(_message.Message):
    __slots__ = ("name", "role", "namespaces")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    NAMESPACES_FIELD_NUMBER: _ClassVar[int]
    name: str
    role: CredentialRole
    namespaces: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., role: _Optional[_Union[CredentialRole, str]] = ..., namespaces: _Optional[_Iterable[str]] = ...) -> None: ...

class Invitation(_message.Message):
    __slots__ = ("id", "expires_unix_ms", "used", "revoked")
    ID_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_UNIX_MS_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    id: int
    expires_unix_ms: int
    used: bool
    revoked: bool
    def __init__(self, id: _Optional[int] = ..., expires_unix_ms: _Optional[int] = ..., used: bool = ..., revoked: bool = ...) -> None: ...

class Authority(_message.Message):
    __slots__ = ("certificate", "key")
    CERTIFICATE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    certificate: str
    key: bytes
    def __init__(self, certificate: _Optional[str] = ..., key: _Optional[bytes] = ...) -> None: ...

class GetSecurityRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetSecurityResponse(_message.Message):
    __slots__ = ("header", "security")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    SECURITY_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    security: Security
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., security: _Optional[_Union[Security, str]] = ...) -> None: ...

class ListTrustRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListTrustResponse(_message.Message):
    __slots__ = ("header", "credentials", "invitations", "rotating")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CREDENTIALS_FIELD_NUMBER: _ClassVar[int]
    INVITATIONS_FIELD_NUMBER: _ClassVar[int]
    ROTATING_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    credentials: _containers.RepeatedCompositeFieldContainer[Credential]
    invitations: _containers.RepeatedCompositeFieldContainer[Invitation]
    rotating: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ..., credentials: _Optional[_Iterable[_Union[Credential, _Mapping[str, _Any]]]] = ..., invitations: _Optional[_Iterable[_Union[Invitation, _Mapping[str, _Any]]]] = ..., rotating: _Optional[_Iterable[str]] = ...) -> None: ...

class AddCredentialRequest(_message.Message):
    __slots__ = ("credential", "token_hash")
    CREDENTIAL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASH_FIELD_NUMBER: _ClassVar[int]
    credential: Credential
    token_hash: bytes
    def __init__(self, credential: _Optional[_Union[Credential, _Mapping[str, _Any]]] = ..., token_hash: _Optional[bytes] = ...) -> None: ...

class AddCredentialResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RemoveCredentialRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class RemoveCredentialResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RotateCredentialRequest(_message.Message):
    __slots__ = ("name", "token_hash")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASH_FIELD_NUMBER: _ClassVar[int]
    name: str
    token_hash: bytes
    def __init__(self, name: _Optional[str] = ..., token_hash: _Optional[bytes] = ...) -> None: ...

class RotateCredentialResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class FinishRotationRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class FinishRotationResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class InviteRequest(_message.Message):
    __slots__ = ("secret_hash", "ttl_ms")
    SECRET_HASH_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    secret_hash: bytes
    ttl_ms: int
    def __init__(self, secret_hash: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ...) -> None: ...

class InviteResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RevokeInvitationRequest(_message.Message):
    __slots__ = ("id",)
    ID_FIELD_NUMBER: _ClassVar[int]
    id: int
    def __init__(self, id: _Optional[int] = ...) -> None: ...

class RevokeInvitationResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class SecureRequest(_message.Message):
    __slots__ = ("authority", "token_hash")
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASH_FIELD_NUMBER: _ClassVar[int]
    authority: Authority
    token_hash: bytes
    def __init__(self, authority: _Optional[_Union[Authority, _Mapping[str, _Any]]] = ..., token_hash: _Optional[bytes] = ...) -> None: ...

class SecureResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...

class RenewTrustRequest(_message.Message):
    __slots__ = ("authority", "token_hashes")
    class TokenHashesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    AUTHORITY_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASHES_FIELD_NUMBER: _ClassVar[int]
    authority: Authority
    token_hashes: _containers.ScalarMap[str, bytes]
    def __init__(self, authority: _Optional[_Union[Authority, _Mapping[str, _Any]]] = ..., token_hashes: _Optional[_Mapping[str, bytes]] = ...) -> None: ...

class RenewTrustResponse(_message.Message):
    __slots__ = ("header",)
    HEADER_FIELD_NUMBER: _ClassVar[int]
    header: _common_pb2.ResponseHeader
    def __init__(self, header: _Optional[_Union[_common_pb2.ResponseHeader, _Mapping[str, _Any]]] = ...) -> None: ...
