"""Turns the figures that tests report into a sentence with rounded numbers.

A *pattern* is a piece of a reported line. In it, ``…`` is any text, and ``{name}`` is a number,
with its unit if it is a time. The sentence has the same names. If a name has several values,
``{name}`` gives their range, and ``{name:sum}``, ``:min``, ``:max`` and ``:count`` one number.
"""

from __future__ import annotations

import re
from collections.abc import Callable

_NAME = re.compile(r"\{([a-z_]+)(?::(\w+))?\}")
_NUMBER = r"(?<![\d.])(\d+(?:\.\d+)?)(?: ?(ns|µs|ms|s)\b)?"
_SECONDS = {"s": 1.0, "ms": 1e-3, "µs": 1e-6, "ns": 1e-9}
_REDUCTIONS: dict[str, Callable[[list[float]], float]] = {"sum": sum, "min": min, "max": max}
_EXACT_COUNT_MAX = 9_999


class MismatchError(Exception):
    """A pattern fits none of the reported lines."""


def fill(sentence: str, patterns: list[str], lines: list[str]) -> str:
    """Puts the numbers that the patterns find in the lines into the sentence."""
    values: dict[str, list[float]] = {}
    times = set()
    for pattern in patterns:
        names = [name for name, _ in _NAME.findall(pattern)]
        texts = (re.escape(text).replace("…", ".*?") for text in _NAME.split(pattern)[::3])
        expression = _NUMBER.join(texts)
        matches = [match for line in lines if (match := re.search(expression, line))]
        if not matches:
            raise MismatchError(f"no figure fits {pattern!r}")
        for match in matches:
            for nth, name in enumerate(names):
                digits, unit = match.group(2 * nth + 1, 2 * nth + 2)
                values.setdefault(name, []).append(float(digits) * _SECONDS.get(unit, 1))
                if unit:
                    times.add(name)

    def number(place: re.Match[str]) -> str:
        name, reduction = place.groups()
        found, show = values[name], _duration if name in times else _count
        if reduction == "count":
            return _count(len(found))
        if reduction:
            return show(_REDUCTIONS[reduction](found))
        return " to ".join(dict.fromkeys([show(min(found)), show(max(found))]))

    return _NAME.sub(number, sentence)


def rounded(value: float) -> str:
    """A number with two significant digits."""
    value = _two_digits(value)
    return f"{value / 1e6:g} million" if value >= 1e6 else f"{value:,g}"


def _count(value: float) -> str:
    return f"{value:,.0f}" if value % 1 == 0 and value <= _EXACT_COUNT_MAX else rounded(value)


def _duration(seconds: float) -> str:
    seconds = _two_digits(seconds)
    unit = next((unit for unit, size in _SECONDS.items() if seconds >= size), "ms")
    return f"{rounded(seconds / _SECONDS[unit])} {unit}"


def _two_digits(value: float) -> float:
    return float(f"{value:.2g}")
