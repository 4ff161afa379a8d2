"""Cleans cursors and fences, which pass through files, editors and shells."""

from __future__ import annotations

import string


def trimmed(text: str) -> str:
    """Removes byte order marks, blanks and line ends around the text."""
    return text.strip().strip(string.whitespace + "\ufeff")
