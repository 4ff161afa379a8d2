"""What the plug-in needs of ``holdfast-buildbot``, in a master that this command has started.

Masters of one directory are *twins*. The supervisor knows which of them live, so neither beats nor
leases decide that, and it kills a twin that is stopped or hung.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import ClusterSettings


class Standing(NamedTuple):
    """A configured master's part in the site."""

    role: str
    is_ready: bool
    is_stopping: bool
    """Whether it is about to exit, and takes no more requests."""
    is_leaving: bool
    """Whether it will exit, perhaps after its builds."""
    has_claim: bool
    """Whether the role is this master's. Its services start before it counts as active."""
    has_rival: bool
    """Whether a living master of another directory has the role."""
    configuration: str | None
    """The digest of its configuration."""
    warnings: list[str]
    has_machines: bool
    """Whether it has a latent instance or machine, which would outlive it."""
    starting_services: list[str]
    failed_services: dict[str, BaseException]


class Supervision(Protocol):
    """The supervisor, as one master sees it."""

    epoch: str
    """This master's."""
    home: str
    """Buildbot's own name for the master: its host and directory."""
    instance_file: str
    """Takes the place of the file that a master keeps in its directory."""
    watchdog_s: float
    """The default of ``watchdog``."""

    def complete(self, settings: ClusterSettings) -> ClusterSettings:
        """Adds this master's name, and the embedded node unless the site has a cluster."""

    def has_ended(self, epoch: str) -> bool:
        """Whether the process of a twin's epoch has ended."""

    def has_same_lock(self, epoch: str) -> bool:
        """Whether an epoch is known to have held this directory's lock, under whatever name."""

    def is_twin(self, name: str) -> bool:
        """Whether a name in Buildbot's database belongs to a master that a supervisor ran."""

    def follow(self, standing: Standing) -> None:
        """Accepts connections or stops that, and tells the supervisor."""

    async def finish_requests(self) -> None:
        """Stops accepting connections for good, and waits for the hooks in hand."""
