"""A commit: several values of one namespace are compared and changed in one step.

``state.commit`` takes a list of :class:`Step`, and returns :class:`Committed`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal

from holdfast._engine import arguments, json_text, value_checks
from holdfast._wire import state_pb2
from holdfast.errors import LimitReached, Reason

if TYPE_CHECKING:
    from collections.abc import Sequence

COMMIT_BYTES_MAX = 8 << 20
"""Most bytes of names, keys and values in a commit."""


class Step:
    """One step of a commit, made by :meth:`expect`, :meth:`put`, :meth:`add` or :meth:`delete`.

    A step names its object as ``(name, class_name)``, as ``state.object`` does. Making a step makes
    no call, and raises ``TypeError`` for an argument of a wrong type.
    """

    def __init__(self, object_name: tuple[str, str], key: str, **step: Any) -> None:
        if not (isinstance(object_name, tuple) and len(object_name) == 2):
            raise arguments.wrong("the object", object_name, "a tuple (name, class_name)")
        name, class_name = object_name
        for what, text in (("name", name), ("class_name", class_name), ("key", key)):
            arguments.check(what, text, "str")
        self._step = state_pb2.StateStep(object_name=name, class_name=class_name, name=key, **step)

    @classmethod
    def expect(cls, object_name: tuple[str, str], key: str, revision: int) -> Step:
        """The commit needs the key to have this ``mod_revision``; 0 means that it has no value."""
        arguments.check("revision", revision, "int")
        return cls(object_name, key, expect_revision=revision)

    @classmethod
    def put(
        cls,
        object_name: tuple[str, str],
        key: str,
        value: Any,
        *,
        expire: float | Literal["keep"] | None = None,
    ) -> Step:
        """Writes a value as JSON, and creates the object if it does not exist.

        The value is encoded at once. ``expire`` is as for ``State.set``.

        Raises:
            TypeError: the value cannot be written as JSON.
            BadRequest: the value is longer than 1 MiB, or ``expire`` is out of bounds.
        """
        return cls.put_bytes(object_name, key, json_text.encode(key, value), expire=expire)

    @classmethod
    def put_bytes(
        cls,
        object_name: tuple[str, str],
        key: str,
        value: bytes,
        *,
        expire: float | Literal["keep"] | None = None,
    ) -> Step:
        """As :meth:`put`, but writes the bytes as they are."""
        if not isinstance(value, bytes):
            raise arguments.wrong("the value", value, "bytes")
        value_checks.check_size(value)
        if expire == "keep":
            return cls(object_name, key, put_keeping_lifetime=value)
        return cls(object_name, key, put=value, expire_ms=value_checks.replacing_ms(expire))

    @classmethod
    def add(
        cls, object_name: tuple[str, str], key: str, number: int = 1, *, expire: float | None = None
    ) -> Step:
        """Adds to a whole number as ``State.add`` does; :attr:`Committed.sums` has the sum.

        It creates the object if it does not exist. The value keeps its lifetime, and ``expire``
        applies only if this step creates the value.

        Raises:
            BadRequest: ``number`` has more than 64 bits, or ``expire`` is out of bounds.
        """
        arguments.check("number", number, "int")
        value_checks.check_addend(number)
        return cls(object_name, key, add=number, expire_ms=value_checks.expire_ms(expire))

    @classmethod
    def delete(cls, object_name: tuple[str, str], key: str) -> Step:
        """Deletes a value, if the key has one."""
        return cls(object_name, key, delete=True)

    def __repr__(self) -> str:
        step = self._step
        kind = (step.WhichOneof("step") or "").partition("_")[0]
        return f"<step: {kind} {step.name!r} of {(step.object_name, step.class_name)!r}>"


@dataclass(frozen=True)
class FailedExpectation:
    """An expectation of a commit that did not hold."""

    nth: int
    """Its index among the steps, from 0."""
    mod_revision: int
    """The present revision of its value; 0 if the key has none."""


@dataclass(frozen=True)
class Committed:
    """The result of a commit. Its truth value is ``committed``."""

    committed: bool
    """Whether all expectations held. If not, nothing changed."""
    revision: int
    """The revision at which the commit was decided, and that of each value that it changed.
    A put of an equal value keeps the old revision.
    """
    failed: list[FailedExpectation]
    """The expectations that did not hold, in the order of the steps."""

    @property
    def sums(self) -> list[int]:
        """The new number of each add, in the order of the steps; empty unless committed."""
        return list(vars(self).get("sums", ()))

    def __bool__(self) -> bool:
        return self.committed


def from_wire(done: state_pb2.CommitStateResponse) -> Committed:
    """The result in a response. The sums are no field, because programs rely on the fields."""
    failed = [FailedExpectation(one.nth, one.mod_revision) for one in done.failed]
    committed = Committed(done.committed, done.header.revision, failed)
    if done.sums:
        vars(committed)["sums"] = list(done.sums)
    return committed


def steps_to_wire(steps: Sequence[Step]) -> list[state_pb2.StateStep]:
    """The steps of a request. A far too large one would not even reach the node's check."""
    if not isinstance(steps, (list, tuple)):
        raise arguments.wrong("steps", steps, "a list of holdfast.commit.Step")
    for nth, step in enumerate(steps):
        if not isinstance(step, Step):
            raise arguments.wrong(f"step {nth}", step, "a holdfast.commit.Step")
    wire = [step._step for step in steps]
    size = sum(
        len(step.put or step.put_keeping_lifetime)
        + len(f"{step.object_name}{step.class_name}{step.name}".encode())
        for step in wire
    )
    if size > COMMIT_BYTES_MAX:
        message = f"the commit has {size:,} bytes; the limit is {COMMIT_BYTES_MAX:,}"
        fields = {"field": "bytes", "actual": str(size), "allowed": str(COMMIT_BYTES_MAX)}
        raise LimitReached(Reason.TRANSACTION_TOO_LARGE, message, fields)
    return wire
