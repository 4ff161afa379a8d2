"""Lets a store keep objects that cannot carry an id, such as lists, texts and numbers."""

from __future__ import annotations

from types import FunctionType
from typing import Any


class Envelope:
    """Carries the id for its content. Programs never see it; stored pickles contain its name."""

    persistent_id: str

    def __init__(self, content: Any, id_: str | None = None) -> None:
        self.content = content
        if id_ is not None:
            self.persistent_id = id_


def wrapped(obj: Any) -> Any:
    """Returns the object, in an envelope if its type shows that it cannot carry an id."""
    kind = type(obj)
    may_take_id = (
        hasattr(obj, "__dict__")
        or hasattr(kind, "persistent_id")
        or isinstance(kind.__setattr__, FunctionType)
    )
    return obj if may_take_id and not isinstance(obj, (type, FunctionType)) else Envelope(obj)


def unwrapped(obj: Any) -> Any:
    """Returns the object that the program knows."""
    return obj.content if type(obj) is Envelope else obj
