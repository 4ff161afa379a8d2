"""Holdfast as the store of Patroni 4, in place of etcd.

``python -m holdfast.patroni install`` lets ``patroni`` and ``patronictl`` find the store. The
section ``holdfast`` of Patroni's configuration selects it.
"""

from __future__ import annotations

import sys


def require_patroni() -> None:
    """Ends the program unless Patroni 4 is installed. Other versions call a store differently."""
    try:
        from patroni.version import __version__
    except ImportError:
        found = "no Patroni"
    else:
        if __version__.partition(".")[0] == "4":
            return
        found = f"Patroni {__version__}"
    raise SystemExit(
        f"error: Holdfast needs Patroni 4, but {sys.executable} has {found}\n"
        "   help: install 'patroni[psycopg2-binary]==4.*' and Holdfast in one virtual environment"
    )
