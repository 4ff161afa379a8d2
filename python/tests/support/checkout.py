"""Locates the repository and the program under test."""

from __future__ import annotations

import os
from pathlib import Path

ROOT = Path(__file__).parents[3]


def binary() -> str:
    """The server and command line program: ``HOLDFAST_BINARY``, else that of ``cargo build``."""
    built = Path(os.environ.get("CARGO_TARGET_DIR") or "target", "debug/holdfast")
    return str(ROOT / (os.environ.get("HOLDFAST_BINARY") or built))
