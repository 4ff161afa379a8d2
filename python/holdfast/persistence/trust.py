"""Protection against foreign objects in a store.

Unpickling can run any code. Two options protect programs that do not trust all writers of a store:
a key, which signs each object completely (its id, class, metadata, references and bytes), and a
list of the names that pickles may use. All signatures of a tree are checked before anything is
unpickled, and each name before it is imported.

Signatures do not prevent replacing an object by an older version of itself.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from typing import NoReturn

from holdfast._engine import arguments
from holdfast.persistence.errors import UntrustedObject
from holdfast.persistence.record import SIGNATURE, Record

_HARMLESS = frozenset(
    {
        "_codecs.encode",
        "builtins.bytearray",
        "builtins.complex",
        "builtins.frozenset",
        "builtins.object",
        "builtins.range",
        "builtins.set",
        "builtins.slice",
        "collections.Counter",
        "collections.OrderedDict",
        "collections.deque",
        "copyreg.__newobj__",
        "copyreg.__newobj_ex__",
        "copyreg._reconstructor",
        "datetime.date",
        "datetime.datetime",
        "datetime.time",
        "datetime.timedelta",
        "datetime.timezone",
        "decimal.Decimal",
        "holdfast.persistence.envelope.Envelope",
        "uuid.UUID",
    }
)
"""Names that every list allows, because they only create values."""


class Allowed:
    """The names that pickles may use.

    ``package.module.Name`` allows exactly that name, ``package.*`` all classes of that package or
    module and of those below it. What counts is where a class is defined, not where it is imported.
    """

    def __init__(self, names: Iterable[str]) -> None:
        listed = [names] if isinstance(names, str) else list(names)
        self._exact = _HARMLESS.union(name for name in listed if not name.endswith(".*"))
        self._packages = tuple(name[:-2] for name in listed if name.endswith(".*"))
        self._modules = {name[:at] for name in self._exact for at in _dots(name)}

    def may_import(self, module: str) -> bool:
        """Whether this module may be imported, which runs its code."""
        return module in self._modules or self._is_packaged(module)

    def allows(self, module: str, name: str, found: object) -> bool:
        """Whether the object with this name may be used."""
        if "." not in name and f"{module}.{name}" in self._exact:
            return True
        home = getattr(found, "__module__", None)
        called = getattr(found, "__qualname__", None)
        if not isinstance(home, str) or not isinstance(called, str):
            return False
        if f"{home}.{called}" in self._exact:
            return True
        return self._is_packaged(home) and isinstance(found, type)

    def _is_packaged(self, module: str) -> bool:
        return any(module == name or module.startswith(name + ".") for name in self._packages)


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


def _dots(name: str) -> list[int]:
    return [at for at, character in enumerate(name) if character == "."]
