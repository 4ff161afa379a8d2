"""The outcome of a call, in a form that can be compared."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any


class Outcome:
    """The value or the exception of a call.

    Outcomes are compared by their text, so NaN equals NaN, and 1 does not equal True.
    """

    def __init__(self, call: Callable[..., Any], *args: Any) -> None:
        self.value: Any = None
        try:
            self.value = call(*args)
            self.text = repr(self.value)
        except Exception as error:
            self.text = f"raised {type(error).__module__}.{type(error).__name__}"

    def ordered(self) -> str:
        """Returns the text, with a list sorted by id because its order is not significant."""
        if not isinstance(self.value, list):
            return self.text
        return repr(sorted(self.value, key=lambda one: one.id))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Outcome) and self.text == other.text

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return self.text


def parameters(method: Callable[..., Any]) -> list[tuple[str, Any]]:
    """Returns the names and defaults of a method's parameters, except those starting with ``_``."""
    found = inspect.signature(method).parameters.values()
    return [(one.name, one.default) for one in found if not one.name.startswith("_")]
