"""Warns if the package is installed under its old name as well.

The distribution of version 0.1.0 was called ``holdfast``. That name belongs to another project on
PyPI, so the distribution is now called ``holdfast-cluster``. pip treats them as two distributions,
but both own the files of this package, and uninstalling one of them breaks the other.
"""

from __future__ import annotations

import contextlib
import logging
import os


def warn_if_installed() -> None:
    """Logs a warning if a distribution called ``holdfast`` owns the files of this package."""
    directory = os.path.dirname(os.path.dirname(__file__))
    with contextlib.suppress(OSError):  # such as a package in a zip file
        # importlib.metadata would take longer than the rest of the import.
        for name in os.listdir(directory):
            if name.startswith("holdfast-") and name.endswith(".dist-info"):
                with open(os.path.join(directory, name, "RECORD"), encoding="utf-8") as record:
                    if "holdfast/__init__.py," in record.read():
                        _warn(directory)


def _warn(directory: str) -> None:
    logging.getLogger("holdfast").warning(
        "the distributions holdfast and holdfast-cluster are both installed in %s, with the same "
        "files; run 'pip uninstall holdfast holdfast-cluster', then install holdfast-cluster again",
        directory,
    )
