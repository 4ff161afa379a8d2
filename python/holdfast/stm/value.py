"""Variables and their values.

The cluster stores a value as bytes with a codec, and does not interpret it. Python bytes are stored
as they are, other values as JSON if that represents them exactly, and as pickles otherwise. So
programs in other languages can read all values that they can represent.

Invariant: a decoded value equals the encoded one, including types and shared parts.
"""

from __future__ import annotations

import enum
import json
import math
import pickle
from dataclasses import dataclass, field
from typing import Any

from holdfast._engine.allowed import Allowed, NotAllowedError, Unpickler, first_refused
from holdfast._wire import stm_pb2
from holdfast.errors import HoldfastError

from .key import Key, decode

JSON_DEPTH_MAX = 100
"""The deepest nesting of lists and dicts that is written as JSON; deeper ones are pickled.

Some readers in other languages stop soon after that (serde_json at 127).
"""
JSON_INT_BITS_MAX = 2126
"""The largest int that is written as JSON, in bits; larger ones are pickled.

It has less than 640 digits, the lowest limit that sys.set_int_max_str_digits allows.
"""
PICKLE_PROTOCOL = 5
"""Readable by every Python that this package supports (PEP 574)."""
_PATHS = "PosixPath PurePosixPath PureWindowsPath WindowsPath"
PLAIN_TYPES = tuple(
    f"{module}.{name}"
    for module, names in {
        "builtins": "bool bytes dict float int list str tuple",  # the factories of a defaultdict
        "collections": "defaultdict",
        "fractions": "Fraction",
        "ipaddress": "IPv4Address IPv4Interface IPv4Network IPv6Address IPv6Interface IPv6Network",
        "pathlib": _PATHS,
        "pathlib._local": _PATHS,  # Python 3.13
        "time": "struct_time",
        "types": "SimpleNamespace",
        "zoneinfo": "ZoneInfo",
    }.items()
    for name in names.split()
)
"""The value types that a store takes by default, besides those that every ``Allowed`` has."""


class Codec(enum.Enum):
    """The encoding of a value. The cluster does not interpret it."""

    BYTES = stm_pb2.CODEC_BYTES
    """Plain bytes, whose meaning is up to the programs."""
    JSON = stm_pb2.CODEC_JSON
    """JSON, which programs in all languages can read."""
    PICKLE = stm_pb2.CODEC_PICKLE
    """A Python pickle. Loading it can run any code."""


_CODECS = {codec.value: codec for codec in Codec}
"""The codecs by tag. An unknown tag counts as bytes."""


class CodecError(HoldfastError, TypeError):
    """A value cannot be encoded or decoded."""


@dataclass(frozen=True, init=False)
class Content:
    """The value of a variable: bytes and their encoding."""

    codec: Codec
    data: bytes

    def __init__(self, codec: Codec, data: bytes) -> None:
        # The generated method of a frozen class takes twice as long, which a listing feels.
        own = self.__dict__
        own["codec"], own["data"] = codec, data

    def __repr__(self) -> str:
        if self.codec is Codec.JSON:
            return self.data.decode(errors="backslashreplace")
        return f"<{self.codec.name.lower()}, {len(self.data)} bytes>"

    @staticmethod
    def of(value: object, *, allow_pickle: bool | Allowed = True) -> Content:
        """Encodes a value with the first codec that represents it exactly: bytes, JSON, pickle.

        Args:
            value: the value.
            allow_pickle: as for :meth:`decode`.

        Raises:
            CodecError: the value needs a pickle, and that failed or is not allowed.
        """
        if type(value) is bytes:
            return Content(Codec.BYTES, value)
        if _fits_json(value, 0, set()):
            text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
            return Content(Codec.JSON, text.encode())
        if not allow_pickle:
            raise CodecError(
                f"a {type(value).__name__} has no exact JSON form, and pickles are not allowed: "
                f"{value!r:.100}"
            )
        try:
            data = pickle.dumps(value, PICKLE_PROTOCOL)
        except Exception as error:  # whatever the value's own methods raise
            raise CodecError(f"a {type(value).__name__} cannot be pickled: {error}") from error
        if isinstance(allow_pickle, Allowed) and (name := first_refused(data, allow_pickle)):
            raise _not_allowed(name)
        return Content(Codec.PICKLE, data)

    def decode(self, *, allow_pickle: bool | Allowed = False) -> Any:
        """Decodes the value. Returns a new object each time.

        Args:
            allow_pickle: which pickles to load: none, all, or those of a store, if this is its
                ``allow_pickle``. Loading a pickle can run any code: allow all only if you trust all
                programs that write the variable.

        Raises:
            CodecError: the value is a pickle and that is not allowed, or the bytes are invalid.
        """
        try:
            if self.codec is Codec.BYTES:
                return self.data
            if self.codec is Codec.JSON:
                return json.loads(self.data)
            if allow_pickle:
                allowed = allow_pickle if isinstance(allow_pickle, Allowed) else None
                return Unpickler(self.data, allowed).load()
        except NotAllowedError as error:
            raise _not_allowed(error.name) from None
        except Exception as error:  # unpickling can raise anything
            raise CodecError(
                f"the value cannot be decoded as {self.codec.name}: {error}"
            ) from error
        raise CodecError(
            f"the value is a pickle of {len(self.data):,} bytes; loading pickles is not allowed"
        )


@dataclass(frozen=True, init=False)
class Variable:
    """A variable."""

    key: Key
    """Its name."""
    version: int
    """Its version: the number of writes since it was created; 0 if it does not exist."""
    mod_revision: int
    """The revision that last wrote it; 0 if it does not exist."""
    content: Content | None
    """Its value; None if it does not exist, or the value was not requested or left out."""
    allow_pickle: bool | Allowed = field(default=False, repr=False, compare=False)
    """Which pickles :attr:`value` loads; see :meth:`Content.decode`."""
    cluster: str = field(default="", repr=False, compare=False)
    """The cluster that it was read from; empty if unknown."""

    def __init__(
        self,
        key: Key,
        version: int,
        mod_revision: int,
        content: Content | None,
        allow_pickle: bool | Allowed = False,
        cluster: str = "",
    ) -> None:
        # The generated method of a frozen class takes three times as long, which a listing feels.
        own = self.__dict__
        own["key"], own["version"], own["mod_revision"] = key, version, mod_revision
        own["content"], own["allow_pickle"], own["cluster"] = content, allow_pickle, cluster

    @property
    def value(self) -> Any:
        """The decoded value, a new object each time; None if there is no content.

        Raises CodecError as :meth:`Content.decode`.
        """
        if self.content is None:
            return None
        return self.content.decode(allow_pickle=self.allow_pickle)


@dataclass(frozen=True)
class Snapshot:
    """Variables read at one revision."""

    revision: int
    """The revision."""
    variables: tuple[Variable, ...]
    """The variables, by key or in the requested order."""

    def values(self) -> dict[Key, Any]:
        """The values of all variables that exist, by key.

        Raises CodecError as :attr:`Variable.value`.
        """
        return {found.key: found.value for found in self.variables if found.version > 0}


def from_wire(
    cluster: str, found: stm_pb2.Variable, has_value: bool, allow_pickle: bool | Allowed
) -> Variable:
    """A variable from a response; ``has_value`` tells whether that includes its value."""
    version = found.version
    content = None
    if has_value and version:
        content = Content(_CODECS.get(found.codec, Codec.BYTES), found.value)
    return Variable(decode(found.key), version, found.mod_revision, content, allow_pickle, cluster)


def _not_allowed(name: str) -> CodecError:
    return CodecError(
        f"the value uses {name!r}, which is not allowed; if you trust it, give the store "
        f"allow=[{name!r}], or allow_pickle=True if you trust all writers to run code here"
    )


def _fits_json(value: Any, depth: int, seen: set[int]) -> bool:
    """Whether JSON represents the value exactly.

    JSON has no subclasses, and cannot express that two parts are the same object.
    """
    kind = type(value)
    if value is None or kind is bool:
        return True
    if kind is int:
        return bool(value.bit_length() <= JSON_INT_BITS_MAX)
    if kind is float:
        return math.isfinite(value)
    if kind is str:
        return _is_utf8(value)
    if kind not in (list, dict) or depth == JSON_DEPTH_MAX or id(value) in seen:
        return False
    # The value keeps all its parts alive, so their ids are unique.
    seen.add(id(value))
    if kind is dict:
        if not all(type(key) is str and _is_utf8(key) for key in value):
            return False
        value = value.values()
    return all(_fits_json(inner, depth + 1, seen) for inner in value)


def _is_utf8(text: str) -> bool:
    """Whether the text has no surrogates."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
