#!/usr/bin/env python3
"""Prints the factor by which tests stretch their ttls and elections on this machine: 1, 1.5 or 2.

A slow machine stalls a process for longer. The measure is the shortest time of a fixed loop, so a
moment of load does not count. The limit keeps a few ttls in a row shorter than a test's ``HANG``.
"""

from __future__ import annotations

import timeit

USUAL_SECONDS = 0.09
"""The loop's time on the slowest machine that needs no stretching."""


def main() -> None:
    """Measures for about half a second."""
    took = min(timeit.repeat("for n in range(1000): n * n % 7", number=1000, repeat=5))
    factor = next((x for x in (1, 1.5) if took <= x * USUAL_SECONDS), 2)
    print(factor)


if __name__ == "__main__":
    main()
