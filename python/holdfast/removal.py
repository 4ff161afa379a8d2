"""Removes objects, change sources, masters and whole namespaces."""

from __future__ import annotations

from typing import TYPE_CHECKING

from holdfast._engine import arguments
from holdfast._lease import spares
from holdfast._wire import calls, removal_pb2

if TYPE_CHECKING:
    from holdfast._engine.context import Context


@arguments.explained
class Removal:
    """Removes things from one namespace, or a namespace.

    All calls work in a full cluster. A removed id is never issued again, and a watch on it raises
    ``NotFound``. The name is free, and gets a new id when it is next used.

    Calls are applied at most once, and raise ``NotApplied`` or ``OutcomeUnknown``.
    """

    def __init__(self, context: Context) -> None:
        self._context = context

    async def remove_object(self, object_id: int, *, force: bool = False) -> None:
        """Removes an object with its values.

        Args:
            object_id: the id of the object.
            force: remove it even while a master of the namespace has a live lease.

        Raises:
            NotFound: the object does not exist.
            Refused: as ``MASTER_ALIVE`` if a master has a live lease, unless ``force`` is set.
        """
        request = removal_pb2.RemoveObjectRequest(
            namespace=self._context.namespace, object_id=object_id, force=force
        )
        await self._context.write(calls.REMOVE_OBJECT, request)

    async def remove_changesource(self, changesource_id: int) -> None:
        """Removes a change source. The other members of its group keep their owner.

        Raises:
            NotFound: the change source does not exist.
            Refused: as ``IN_USE`` if a live lease owns or awaits it.
        """
        request = removal_pb2.RemoveChangeSourceRequest(
            namespace=self._context.namespace, changesource_id=changesource_id
        )
        await self._context.write(calls.REMOVE_CHANGE_SOURCE, request)

    async def remove_master(self, master_id: int) -> None:
        """Removes a master. Change sources that it owns without a lease become free.

        Raises:
            NotFound: the master does not exist.
            Refused: as ``IN_USE`` if it has a live lease.
        """
        request = removal_pb2.RemoveMasterRequest(
            namespace=self._context.namespace, master_id=master_id
        )
        await self._context.write(calls.REMOVE_MASTER, request)

    async def remove_namespace(self, name: str) -> bool:
        """Begins to remove everything in a namespace; returns whether nothing is left.

        The cluster finishes the work alone. Until then, writes there are refused as
        ``BEING_REMOVED``, and reads see what is left. A repeated call is no error.

        Args:
            name: the namespace, which need not be the client's.

        Raises:
            AccessDenied: the credential does not have the admin's role.
            Refused: as ``IN_USE`` if the namespace has a live lease.
        """
        request = removal_pb2.RemoveNamespaceRequest(namespace=name)
        await spares.here().close_in(name)
        return (await self._context.write(calls.REMOVE_NAMESPACE, request)).is_complete
