"""What ends a command, with the exit codes of ``holdfast``."""

from __future__ import annotations


class Failure(Exception):
    """A step has failed. The command can be repeated."""

    code = 1

    def __init__(self, what: str, advice: str) -> None:
        super().__init__(f"{what}\n   help: {advice}")
        self.what = what


class Mistake(Failure):
    """The arguments, the settings or the site's directory are wrong."""

    code = 2


class InTheWay(Failure):
    """Going on would replace secrets or data, or cut builds."""

    code = 9
