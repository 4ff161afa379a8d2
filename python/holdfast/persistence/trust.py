"""Protection against foreign objects in a store.

Unpickling can run any code. Two options protect programs that do not trust all writers of a store:
a key, which signs each object completely (its id, class, metadata, references and bytes), and a
list of the names that pickles may use. All signatures of a tree are checked before anything is
unpickled, and each name before it is imported.

Their defaults come from the environment, because keys do not belong in URIs:

- ``HOLDFAST_PICKLE_KEY_FILE``: a file with the signing key. White space around the key is ignored.
- ``HOLDFAST_PICKLE_ALLOW``: the names, separated by commas, for example ``gc3libs.*,jobs.*``.

Signatures do not prevent replacing an object by an older version of itself.
"""

from __future__ import annotations

import enum
import hmac
import os
from pathlib import Path
from typing import NoReturn

from holdfast._engine import arguments
from holdfast._engine.allowed import Allowed
from holdfast.persistence.errors import UntrustedObject, UnusableKey
from holdfast.persistence.record import SIGNATURE, Record

# Pickled stores name the class `Allowed` in this module.
__all__ = ["Allowed", "Default", "Signer", "allow_in_environment", "key_in_environment"]

KEY_FILE = "HOLDFAST_PICKLE_KEY_FILE"
ALLOW = "HOLDFAST_PICKLE_ALLOW"

_KEY_BYTES_MIN = 16
"""The shortest key. Shorter ones can be guessed."""
_KEY_BYTES_MAX = 1 << 20
"""The largest key file. A device or a pipe may have no end."""


class Default(enum.Enum):
    """Marks an option that was not given; None turns it off."""

    FROM_ENVIRONMENT = enum.auto()

    def __repr__(self) -> str:
        return self.name


def key_in_environment() -> bytes | None:
    """Reads the signing key; returns None if none is configured.

    Raises:
        UnusableKey: The variable is empty, the file cannot be read, or the key is too short or too
            long.
    """
    path = os.environ.get(KEY_FILE)
    if path is None:
        return None
    if not path:
        raise UnusableKey(KEY_FILE, "the variable is empty; name a file, or unset it")
    try:
        with Path(path).open("rb") as file:
            content = file.read(_KEY_BYTES_MAX + 1)
    except OSError as error:
        raise UnusableKey(path, error.strerror or str(error)) from error
    if len(content) > _KEY_BYTES_MAX:
        raise UnusableKey(path, f"the file is larger than {_KEY_BYTES_MAX:,} bytes (the limit)")
    found = content.strip()
    if len(found) < _KEY_BYTES_MIN:
        raise UnusableKey(
            path, f"the key is {len(found)} bytes; it must be at least {_KEY_BYTES_MIN}"
        )
    return found


def allow_in_environment() -> list[str] | None:
    """The names that pickles may use; None for all names."""
    listed = os.environ.get(ALLOW)
    if listed is None:
        return None
    return [name.strip() for name in listed.split(",") if name.strip()]


class Signer:
    """Signs records with HMAC-SHA256.

    Only ``multiprocessing`` may pickle it, for the program's own processes. Other pickles may be
    written to a file or to the store, where the key would let every reader sign.
    """

    UNSIGNED = "0" * 64
    """The placeholder for a signature that is added later."""

    def __init__(self, key: bytes) -> None:
        from multiprocessing.reduction import ForkingPickler

        if not isinstance(key, (bytes, bytearray)):
            raise arguments.wrong("key", key, "bytes")
        self._key = key
        ForkingPickler.register(Signer, lambda signer: (Signer, (signer._key,)))

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a store with a signing key can be pickled only by multiprocessing, since the pickle "
            "would contain the key; pass its URI, and create another store from it"
        )

    def sign(self, id_: int, record: Record) -> str:
        """Returns the signature of a record under this id."""
        signed = hmac.new(self._key, digestmod="sha256")
        metadata = sorted(entry for entry in record.metadata.items() if entry[0] != SIGNATURE)
        texts = [record.class_name, *(text for entry in metadata for text in entry)]
        for number in (id_, len(texts)):
            signed.update(number.to_bytes(8, "big"))
        for text in texts:
            data = text.encode()
            signed.update(len(data).to_bytes(8, "big"))
            signed.update(data)
        signed.update(record.body)
        return signed.hexdigest()

    def check(self, id_: int, record: Record) -> None:
        """Checks the signature of a record.

        Raises:
            UntrustedObject: The signature is missing or wrong.
        """
        signature = record.metadata.get(SIGNATURE)
        if signature is None:
            raise UntrustedObject(f"object {id_}", "it is not signed, and this store has a key")
        if not hmac.compare_digest(signature.encode(), self.sign(id_, record).encode()):
            raise UntrustedObject(f"object {id_}", "its signature is wrong")
