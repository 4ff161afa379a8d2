"""Imports the package of hyperframe, which h2 needs, without running its ``__init__.py``.

That file only sets ``__version__``. In hyperframe 6.2 it imports ``importlib.metadata`` for this,
and so forty modules that take a seventh of a short program's time. It runs when ``__version__`` is
read.
"""

from __future__ import annotations

import importlib.util
import sys
from typing import Any

_NAME = "hyperframe"


def register() -> None:
    """Does nothing if hyperframe is already imported, or is not installed."""
    spec = None if _NAME in sys.modules else importlib.util.find_spec(_NAME)
    if spec is None or spec.loader is None:
        return
    package, loader = importlib.util.module_from_spec(spec), spec.loader

    def missing(name: str) -> Any:
        if name != "__version__":
            raise AttributeError(f"module {_NAME!r} has no attribute {name!r}")
        loader.exec_module(package)
        return vars(package)[name]

    vars(package)["__getattr__"] = missing
    sys.modules.setdefault(_NAME, package)
