"""Holdfast as the store of Patroni, in place of etcd.

``python -m holdfast.patroni install`` lets ``patroni`` and ``patronictl`` find the store. The
section ``holdfast`` of Patroni's configuration selects it.
"""

from __future__ import annotations

import sys


def require_patroni() -> None:
    """Ends the program unless Patroni 4 or 5 is installed. Others call a store differently."""
    try:
        from patroni.version import __version__
    except ImportError:
        found = "no Patroni"
    else:
        if __version__.partition(".")[0] in ("4", "5"):
            return
        found = f"Patroni {__version__}"
    raise SystemExit(
        f"error: Holdfast needs Patroni 4 or 5, but {sys.executable} has {found}\n"
        "   help: install 'patroni[psycopg2-binary]==5.*' and Holdfast in one virtual environment"
    )
