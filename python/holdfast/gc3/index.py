"""Keeps GC3Pie's tools from dropping tasks from a session's index.

A tool of GC3Pie 2.6.8 that gets ids loads only those tasks, and then overwrites the index with the
tasks that it has loaded. No tool creates a task. So here, a tool changes the index only to remove
the id of a task that it has removed.
"""

from __future__ import annotations

from pathlib import Path

import gc3utils.commands
from gc3libs.session import Session


class _ToolSession(Session):
    def forget(self, task_id: object, flush: bool = True) -> None:
        super().forget(task_id, flush)
        ids = self._index.read_text().split()
        self._index.write_text("".join(f"{one}\n" for one in ids if one != str(task_id)))

    def _save_index_file(self) -> None:
        # A tool creates the session if it does not exist.
        if not self._index.exists():
            super()._save_index_file()

    @property
    def _index(self) -> Path:
        return Path(self.path, self.INDEX_FILENAME)


def protect_from_tools() -> None:
    """Changes the sessions that GC3Pie's tools open in this process, with any store."""
    gc3utils.commands.Session = _ToolSession
