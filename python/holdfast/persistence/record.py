"""The stored form of an object: a class, metadata and one body of bytes.

The body begins with the references to children, 8 bytes each, big-endian. Metadata names that begin
with ``_`` are reserved:

- ``_children``: the number of references, in decimal; missing if there are none
- ``_codec``: ``pickle`` for a Python object; missing for plain bytes
- ``_signature``: proves that the object was written by a program with the key

Stores in other languages use the same form, and can read plain objects.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from holdfast.persistence import ids
from holdfast.persistence.errors import DamagedObject, ObjectTooLarge, UnstorableObject

BODY_BYTES_MAX = 64 << 20
"""The longest body that a node accepts, in bytes, including references (64 MiB)."""
NAME_BYTES_MAX = 1024
"""The longest name of a class or a metadata entry, in bytes."""
METADATA_MAX = 64
"""The highest number of metadata entries, including reserved ones."""
METADATA_BYTES_MAX = 8 << 10
"""The highest total size of all metadata names and values, in bytes."""

CHILDREN = "_children"
CODEC = "_codec"
SIGNATURE = "_signature"

_REFERENCE_BYTES = 8
_COUNT_DIGITS_MAX = 8
"""Most digits in the number of references. A body holds at most 8,388,608."""


@dataclass
class Record:
    """An object in its stored form."""

    class_name: str
    metadata: dict[str, str]
    body: bytes

    @property
    def request_bytes(self) -> int:
        """Its share of the size of a request, as the cluster counts it."""
        return text_bytes(self.class_name) + metadata_bytes(self.metadata) + len(self.body)


@dataclass
class Encoded:
    """An encoded object, without the ids of its children."""

    class_name: str
    metadata: dict[str, str]
    """Including the reserved entries that do not depend on ids."""
    payload: bytes
    """The body, without the references."""
    children: int
    """The number of references."""

    def check(self) -> None:
        """Checks all limits, including the size of a signature that is added later.

        Raises:
            ObjectTooLarge: The message has the size and the limit.
            UnstorableObject: A name is empty.
        """
        names = [self.class_name, *self.metadata]
        if not all(names):
            why = "its class or a metadata name is empty"
            raise UnstorableObject(self.class_name, why)
        try:
            longest = max(map(text_bytes, names))
            metadata = metadata_bytes(self.metadata)
        except UnicodeEncodeError as error:
            raise UnstorableObject(self.class_name, str(error)) from error
        whose = f"of an object of class {self.class_name!r}"
        _at_most("the longest name of an object in bytes is", longest, NAME_BYTES_MAX)
        _at_most(f"the number of metadata entries {whose} is", len(self.metadata), METADATA_MAX)
        _at_most(f"the size of the metadata in bytes {whose} is", metadata, METADATA_BYTES_MAX)
        body = len(self.payload) + self.children * _REFERENCE_BYTES
        _at_most(f"the size of the body in bytes {whose} is", body, BODY_BYTES_MAX)

    def rename(self, class_name: str) -> None:
        """Stores it under another class.

        Raises:
            ObjectTooLarge: As :meth:`check`.
        """
        self.class_name = class_name
        self.check()

    def with_children(self, children: Sequence[int]) -> Record:
        """Adds the ids of the children."""
        assert len(children) == self.children, "each child has an id"
        references = b"".join(child.to_bytes(_REFERENCE_BYTES, "big") for child in children)
        return Record(self.class_name, self.metadata, references + self.payload)


@dataclass
class Stored:
    """A stored object, split into its parts."""

    id: int
    record: Record
    """Its stored form."""
    metadata: dict[str, str]
    """Without reserved entries."""
    payload: bytes
    children: list[int] = field(default_factory=list)
    codec: str = ""
    """The encoding of the payload; empty for plain bytes."""


def encoded(
    class_name: str,
    metadata: Mapping[str, str],
    payload: bytes,
    children: int,
    ours: Mapping[str, str],
) -> Encoded:
    """Encodes an object and checks all limits.

    Raises:
        ObjectTooLarge: Nothing was sent or written.
        UnstorableObject: As above.
    """
    for name in metadata:
        if name.startswith("_"):
            why = f"the metadata name {name!r} begins with _, which is reserved"
            raise UnstorableObject(class_name, why)
    counted = {CHILDREN: str(children)} if children else {}
    made = Encoded(class_name, {**metadata, **ours, **counted}, payload, children)
    made.check()
    return made


def split(id_: int, record: Record) -> Stored:
    """Separates references and reserved metadata from the payload.

    Raises:
        DamagedObject: The references are missing or invalid.
    """
    count = record.metadata.get(CHILDREN, "0")
    what = f"object {id_}"
    is_count = count.isascii() and count.isdigit() and len(count) <= _COUNT_DIGITS_MAX
    end = int(count) * _REFERENCE_BYTES if is_count else -1
    if not 0 <= end <= len(record.body):
        how = f"it is {len(record.body)} bytes, too short for {count} references"
        raise DamagedObject(what, how)
    starts = range(0, end, _REFERENCE_BYTES)
    children = [int.from_bytes(record.body[at : at + _REFERENCE_BYTES], "big") for at in starts]
    for child in children:
        if not ids.is_id(child):
            raise DamagedObject(what, f"a reference is invalid: {child} is not an id")
    payload = record.body[end:] if end else record.body
    codec = record.metadata.get(CODEC, "")
    return Stored(id_, record, own_metadata(record.metadata), payload, children, codec)


def own_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    """The metadata without reserved entries."""
    return {name: value for name, value in metadata.items() if not name.startswith("_")}


def text_bytes(text: str) -> int:
    """The size of a text in UTF-8, in bytes."""
    return len(text) if text.isascii() else len(text.encode())


def metadata_bytes(metadata: Mapping[str, str]) -> int:
    """The total size of all names and values, in bytes."""
    return sum(text_bytes(name) + text_bytes(value) for name, value in metadata.items())


def _at_most(what: str, actual: int, allowed: int) -> None:
    if actual > allowed:
        raise ObjectTooLarge(what, actual, allowed)
