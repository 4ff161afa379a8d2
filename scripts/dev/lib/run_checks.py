#!/usr/bin/env python3
"""Gives the shell scripts the functions of the package ``checks``. It needs Python 3.11."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from checks import chart, guarantees, inventory, previous, runs, rust, source, summary
from checks.parts import Parts


def main(arguments: list[str]) -> int:
    """Runs one command from the root of the checkout, and returns its exit code."""
    lines: list[str] = []
    problems: list[str] = []
    match arguments:
        case ["nextest", profile, *selection]:
            return rust.nextest(profile, selection)
        case ["cargo-test", *selection]:
            return rust.cargo_test(selection)
        case ["built-tests", messages]:
            return rust.built_tests(Path(messages))
        case ["summary", seconds, status]:
            lines += summary.lines(seconds, status)
        case ["parts"]:
            lines += (f"{name:<24}{part.about}" for name, part in Parts().named.items())
        case ["steps", part]:
            lines += Parts().steps(part)
        case ["plan", part]:
            inventory.take(Parts(), part)
        case ["compare"]:
            if not runs.lines("plan"):
                inventory.take(Parts())
            problems += [*Parts().problems(), *inventory.differences()]
        case ["chart", table]:
            chart.draw(Path(table))
        case ["guarantees"]:
            guarantees.write_page(Parts())
        case ["previous-release", kind]:
            problems += previous.run(kind)
        case ["verify"]:
            problems += source.undeclared_modules()
            problems += [*Parts().problems(), *guarantees.problems(Parts())]
        case _:
            sys.exit(f"run_checks.py: unknown command: {' '.join(arguments)}")
    sys.stdout.writelines(f"{line}\n" for line in lines + problems)
    return 1 if problems else 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.output or ''}{error.cmd[0]} failed with exit code {error.returncode}")
    except KeyboardInterrupt:
        sys.exit(130)
