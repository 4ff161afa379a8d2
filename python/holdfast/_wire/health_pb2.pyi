from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import Any as _Any, ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Verdict(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    VERDICT_UNSPECIFIED: _ClassVar[Verdict]
    VERDICT_HEALTHY: _ClassVar[Verdict]
    VERDICT_DEGRADED: _ClassVar[Verdict]
    VERDICT_NO_QUORUM: _ClassVar[Verdict]

class MemberState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MEMBER_STATE_UNSPECIFIED: _ClassVar[MemberState]
    MEMBER_STATE_SOUND: _ClassVar[MemberState]
    MEMBER_STATE_NOT_READY: _ClassVar[MemberState]
    MEMBER_STATE_SILENT: _ClassVar[MemberState]

class AlarmKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ALARM_KIND_UNSPECIFIED: _ClassVar[AlarmKind]
    ALARM_KIND_COPY_DAMAGED: _ClassVar[AlarmKind]
    ALARM_KIND_DISK_LOW: _ClassVar[AlarmKind]
    ALARM_KIND_DISK_UNREADABLE: _ClassVar[AlarmKind]
    ALARM_KIND_DISK_SLOW: _ClassVar[AlarmKind]
    ALARM_KIND_DISK_SILENT: _ClassVar[AlarmKind]
    ALARM_KIND_DIVERGED: _ClassVar[AlarmKind]
    ALARM_KIND_QUOTA_FULL: _ClassVar[AlarmKind]
    ALARM_KIND_QUOTA_NEAR: _ClassVar[AlarmKind]

class NotReadyKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NOT_READY_KIND_UNSPECIFIED: _ClassVar[NotReadyKind]
    NOT_READY_KIND_OTHER: _ClassVar[NotReadyKind]
    NOT_READY_KIND_OVERDUE: _ClassVar[NotReadyKind]
    NOT_READY_KIND_MOVED: _ClassVar[NotReadyKind]
VERDICT_UNSPECIFIED: Verdict
VERDICT_HEALTHY: Verdict
VERDICT_DEGRADED: Verdict
VERDICT_NO_QUORUM: Verdict
MEMBER_STATE_UNSPECIFIED: MemberState
MEMBER_STATE_SOUND: MemberState
MEMBER_STATE_NOT_READY: MemberState
MEMBER_STATE_SILENT: MemberState
ALARM_KIND_UNSPECIFIED: AlarmKind
ALARM_KIND_COPY_DAMAGED: AlarmKind
ALARM_KIND_DISK_LOW: AlarmKind
ALARM_KIND_DISK_UNREADABLE: AlarmKind
ALARM_KIND_DISK_SLOW: AlarmKind
ALARM_KIND_DISK_SILENT: AlarmKind
ALARM_KIND_DIVERGED: AlarmKind
ALARM_KIND_QUOTA_FULL: AlarmKind
ALARM_KIND_QUOTA_NEAR: AlarmKind
NOT_READY_KIND_UNSPECIFIED: NotReadyKind
NOT_READY_KIND_OTHER: NotReadyKind
NOT_READY_KIND_OVERDUE: NotReadyKind
NOT_READY_KIND_MOVED: NotReadyKind

class ClusterHealth(_message.Message):
    __slots__ = ("verdict", "can_lose", "leader_id", "term", "members", "broken_links")
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    CAN_LOSE_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    BROKEN_LINKS_FIELD_NUMBER: _ClassVar[int]
    verdict: Verdict
    can_lose: int
    leader_id: int
    term: int
    members: _containers.RepeatedCompositeFieldContainer[MemberHealth]
    broken_links: _containers.RepeatedCompositeFieldContainer[BrokenLink]
    def __init__(self, verdict: _Optional[_Union[Verdict, str]] = ..., can_lose: _Optional[int] = ..., leader_id: _Optional[int] = ..., term: _Optional[int] = ..., members: _Optional[_Iterable[_Union[MemberHealth, _Mapping[str, _Any]]]] = ..., broken_links: _Optional[_Iterable[_Union[BrokenLink, _Mapping[str, _Any]]]] = ...) -> None: ...

class MemberHealth(_message.Message):
    __slots__ = ("node_id", "voter", "state", "problem", "silent_ms", "report")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    VOTER_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    voter: bool
    state: MemberState
    problem: str
    silent_ms: int
    report: NodeReport
    def __init__(self, node_id: _Optional[int] = ..., voter: bool = ..., state: _Optional[_Union[MemberState, str]] = ..., problem: _Optional[str] = ..., silent_ms: _Optional[int] = ..., report: _Optional[_Union[NodeReport, _Mapping[str, _Any]]] = ...) -> None: ...

class BrokenLink(_message.Message):
    __slots__ = ("from_node_id", "to_node_id", "error")
    FROM_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    TO_NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    from_node_id: int
    to_node_id: int
    error: str
    def __init__(self, from_node_id: _Optional[int] = ..., to_node_id: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class NodeReport(_message.Message):
    __slots__ = ("node_id", "age_ms", "version", "term", "leader_id", "not_ready", "applied_index", "alarms", "links", "followers", "sync_us", "disk_free_bytes", "disk_floor_bytes", "state_bytes", "quota_bytes", "settings", "disk_used_bytes", "upgrade_pending", "body_bytes", "alarm_kinds", "not_ready_kind", "cluster_level", "supported_level")
    class SettingsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_ID_FIELD_NUMBER: _ClassVar[int]
    NOT_READY_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    ALARMS_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    FOLLOWERS_FIELD_NUMBER: _ClassVar[int]
    SYNC_US_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FLOOR_BYTES_FIELD_NUMBER: _ClassVar[int]
    STATE_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    DISK_USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    UPGRADE_PENDING_FIELD_NUMBER: _ClassVar[int]
    BODY_BYTES_FIELD_NUMBER: _ClassVar[int]
    ALARM_KINDS_FIELD_NUMBER: _ClassVar[int]
    NOT_READY_KIND_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_LEVEL_FIELD_NUMBER: _ClassVar[int]
    SUPPORTED_LEVEL_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    age_ms: int
    version: str
    term: int
    leader_id: int
    not_ready: str
    applied_index: int
    alarms: _containers.RepeatedScalarFieldContainer[str]
    links: _containers.RepeatedCompositeFieldContainer[Link]
    followers: _containers.RepeatedCompositeFieldContainer[Follower]
    sync_us: int
    disk_free_bytes: int
    disk_floor_bytes: int
    state_bytes: int
    quota_bytes: int
    settings: _containers.ScalarMap[str, str]
    disk_used_bytes: int
    upgrade_pending: bool
    body_bytes: int
    alarm_kinds: _containers.RepeatedScalarFieldContainer[AlarmKind]
    not_ready_kind: NotReadyKind
    cluster_level: int
    supported_level: int
    def __init__(self, node_id: _Optional[int] = ..., age_ms: _Optional[int] = ..., version: _Optional[str] = ..., term: _Optional[int] = ..., leader_id: _Optional[int] = ..., not_ready: _Optional[str] = ..., applied_index: _Optional[int] = ..., alarms: _Optional[_Iterable[str]] = ..., links: _Optional[_Iterable[_Union[Link, _Mapping[str, _Any]]]] = ..., followers: _Optional[_Iterable[_Union[Follower, _Mapping[str, _Any]]]] = ..., sync_us: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., disk_floor_bytes: _Optional[int] = ..., state_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., settings: _Optional[_Mapping[str, str]] = ..., disk_used_bytes: _Optional[int] = ..., upgrade_pending: bool = ..., body_bytes: _Optional[int] = ..., alarm_kinds: _Optional[_Iterable[_Union[AlarmKind, str]]] = ..., not_ready_kind: _Optional[_Union[NotReadyKind, str]] = ..., cluster_level: _Optional[int] = ..., supported_level: _Optional[int] = ...) -> None: ...

class Link(_message.Message):
    __slots__ = ("node_id", "round_trip_us", "failing", "since_ms", "last_error", "round_trip_min_us", "timed_out")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_US_FIELD_NUMBER: _ClassVar[int]
    FAILING_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_MIN_US_FIELD_NUMBER: _ClassVar[int]
    TIMED_OUT_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    round_trip_us: int
    failing: bool
    since_ms: int
    last_error: str
    round_trip_min_us: int
    timed_out: bool
    def __init__(self, node_id: _Optional[int] = ..., round_trip_us: _Optional[int] = ..., failing: bool = ..., since_ms: _Optional[int] = ..., last_error: _Optional[str] = ..., round_trip_min_us: _Optional[int] = ..., timed_out: bool = ...) -> None: ...

class Follower(_message.Message):
    __slots__ = ("node_id", "silent_ms", "error", "matched_index", "behind")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    SILENT_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    MATCHED_INDEX_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    node_id: int
    silent_ms: int
    error: str
    matched_index: int
    behind: bool
    def __init__(self, node_id: _Optional[int] = ..., silent_ms: _Optional[int] = ..., error: _Optional[str] = ..., matched_index: _Optional[int] = ..., behind: bool = ...) -> None: ...
