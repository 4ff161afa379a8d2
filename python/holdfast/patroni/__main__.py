"""``python -m holdfast.patroni install``: adds a file to the folder of Patroni's stores.

Patroni looks for stores nowhere else. The file only imports the store, so it need not change with
Holdfast, and pip leaves it in place when it upgrades Patroni.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from holdfast.patroni import require_patroni

_FILE = '''\
"""Written by `python -m holdfast.patroni install`."""

try:
    from holdfast.patroni import require_patroni

    require_patroni()
    from holdfast.patroni.store import Holdfast
except ImportError as error:
    # Patroni would hide this error, and report that no store is configured.
    raise SystemExit(f"error: cannot load Holdfast's store for Patroni: {error}")
'''


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(prog="python -m holdfast.patroni")
    parser.add_argument("verb", choices=["install"], help="let Patroni find the store 'holdfast'")
    parser.parse_args()
    require_patroni()
    import patroni

    path = Path(patroni.__file__).with_name("dcs") / "holdfast.py"
    aside = path.with_suffix(".new")
    try:
        aside.write_text(_FILE)
        # Patroni runs as another user, whatever root's umask is.
        aside.chmod(0o644)
        aside.replace(path)
    except OSError as error:
        raise SystemExit(
            f"error: cannot write {path}: {error.strerror}\n"
            "   help: run this command as the user who installed Patroni"
        ) from None
    print(f"Wrote {path}. Patroni now knows the store 'holdfast'.")


if __name__ == "__main__":
    main()
