#!/usr/bin/env python3
"""Gives the shell scripts the functions of the package ``checks``. It needs Python 3.11."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from checks import chart, guarantees, runs, rust, summary
from checks.parts import Parts


def main(arguments: list[str]) -> int:
    """Runs one command from the root of the checkout, and returns its exit code."""
    lines: list[str] = []
    match arguments:
        case ["run-planned", runner, profile, *targets]:
            return rust.run_planned(runner, profile, targets)
        case ["run", runner, profile, *selection]:
            return rust.run(runner, profile, selection)
        case ["cargo-test", runner, profile, *selection]:
            return rust.cargo_test(runner, profile, selection)
        case ["tables"]:
            lines += summary.tables(runs.read_results())
        case ["counts"]:
            lines.append(summary.counts(runs.read_results()))
        case ["list"]:
            lines += Parts().listing()
        case ["plan", part]:
            lines += Parts().plan(part)
        case ["chart", table]:
            chart.draw(Path(table))
        case ["guarantees"]:
            guarantees.write_page(Parts())
        case ["verify"]:
            parts = Parts()
            if problems := [*parts.problems(), *guarantees.problems(parts)]:
                sys.exit("\n".join(problems))
        case _:
            sys.exit(f"run_checks.py: unknown command: {' '.join(arguments)}")
    sys.stdout.writelines(f"{line}\n" for line in lines)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.cmd[0]} failed with exit code {error.returncode}")
    except KeyboardInterrupt:
        sys.exit(130)
