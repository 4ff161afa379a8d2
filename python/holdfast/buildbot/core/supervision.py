"""What the plugin needs of ``holdfast-buildbot``, in a master that this command has started.

Masters of one directory are *twins*. The supervisor knows which of them live, so neither beats nor
leases decide that, and it kills a twin that is stopped or hung.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from holdfast.buildbot.core.cluster import ClusterSettings


class Standing(NamedTuple):
    """The role and state of a configured master."""

    role: str
    is_ready: bool
    is_stopping: bool
    """Whether the master is about to exit, and takes no more requests."""
    is_leaving: bool
    """Whether the master will exit, perhaps after its builds."""
    has_claim: bool
    """Whether this master holds the role.

    It counts as active only after its services have started.
    """
    has_rival: bool
    """Whether a living master of another directory has the role."""
    configuration: str | None
    """The digest of the master's configuration."""
    warnings: list[str]
    has_machines: bool
    """Whether the master has a latent instance or machine, which would keep running without it."""
    starting_services: list[str]
    failed_services: dict[str, BaseException]


class Supervision(Protocol):
    """The supervisor, as one master sees it."""

    epoch: str
    """This master's epoch."""
    home: str
    """Buildbot's own name for the master: its host and directory."""
    instance_file: str
    """Replaces the instance file that an unsupervised master keeps in its directory."""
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
        """Starts or stops accepting connections, and reports to the supervisor."""

    async def finish_requests(self) -> None:
        """Stops accepting connections permanently, and waits for the hooks in progress."""
