"""Patroni's ``AbstractDCS`` on a cluster.

The leader key is a lock whose label is the member's name. A member is a lock and a value of the
same name, and counts only if the value was written under that lock. All other keys are values.

Invariants:
- Only Patroni's own calls renew a lock, so the keys of a hung Patroni end.
- Reading the cluster, and taking or renewing the leader key, raise if the outcome is unknown.
  False would mean that the key is lost, and Patroni would skip its ``failsafe_mode``.
- Other writes log their error and return False, as in Patroni's own stores.
- Each call ends within ``retry_timeout``.
- Only the constructor starts threads.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from typing import Any, Callable, NoReturn, TypeVar

from patroni import dcs
from patroni.exceptions import PatroniFatalException

from holdfast.errors import AccessDenied
from holdfast.patroni.keys import Holder, Keys, Value
from holdfast.patroni.nodes import Nodes, StoreError
from holdfast.patroni.senders import Senders
from holdfast.patroni.settings import Settings, unknown_keys

Result = TypeVar("Result")

_NO_CITUS = "holdfast: Citus is not supported; remove the section citus, or use another store"
_WATCH_S = 10
"""How long one request of a watch waits, and so how long a watch stays with a silent node."""

_log = logging.getLogger(__name__)


class Holdfast(dcs.AbstractDCS):
    """The store. Patroni finds it by its name."""

    def __init__(self, config: dict[str, Any], mpp: Any) -> None:
        super().__init__(config, mpp)
        if mpp.is_enabled():
            raise PatroniFatalException(_NO_CITUS)
        for key in unknown_keys(config):
            _log.warning("ignoring the unknown setting holdfast.%s", key)
        try:
            settings = Settings.of(config)
        except (ValueError, AccessDenied) as error:
            raise PatroniFatalException(f"holdfast: {error}") from None
        self._nodes = Nodes(settings, Senders())
        self._watched = Nodes(settings, None)
        self._ttl = int(config.get("ttl") or 30)
        self._retry_timeout = float(config.get("retry_timeout") or 10)
        self._member_fence: int | None = None
        self._member_value: Value | None = None
        """This member's value as last read or written; None if it is absent or in doubt."""
        self._departed: dict[str, int] = {}
        """The versions of the values that members have left behind, by key."""
        self._watches = (
            self._start_watch(self._LEADER, Keys.await_lock, lambda cluster: cluster.leader),
            self._start_watch(self._CONFIG, Keys.await_value, lambda cluster: cluster.config),
        )

    @property
    def ttl(self) -> int:
        """How long the leader key and a member last without a renewal, in seconds."""
        return self._ttl

    def set_ttl(self, ttl: int) -> None:
        """Changes the ttl, and wakes the loop: a longer ``loop_wait`` may outlast the old ttl."""
        if self._ttl != int(ttl):
            self._ttl = int(ttl)
            self.event.set()

    def set_retry_timeout(self, retry_timeout: int) -> None:
        """Changes the time limit of each call."""
        self._retry_timeout = retry_timeout

    def attempt_to_acquire_leader(self) -> bool:
        """Takes the leader key unless another member has it."""
        return self._hold_leader(None)

    def take_leader(self) -> bool:
        """Takes the leader key from any member, after a bootstrap."""

        def take(keys: Keys) -> int | None:
            holder = keys.holder(self._LEADER)
            if holder and holder.name != self._name:
                keys.release(self._LEADER, holder)
            return keys.hold(self._LEADER, self._name, self._ttl)

        return bool(self._attempt(take))

    def touch_member(self, data: dict[str, Any]) -> bool:
        """Renews this member, stores its data if that has changed, and removes a departed one."""
        key, text = self._MEMBERS + self._name, json.dumps(data, separators=(",", ":"))

        def touch(keys: Keys) -> bool:
            fence = self._member_fence = keys.hold(key, self._name, self._ttl, self._member_fence)
            if fence is None:
                return False
            stored = self._member_value
            if not stored or stored.text != text or stored.version < fence:
                self._member_value = None
                self._member_value = Value(keys.put(key, text) or 0, text)
            if departed := self._departed:
                keys.delete(*departed.popitem())
            return True

        return bool(self._attempt(touch))

    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        """Stores the database's id. Of those that pass ``create_new``, only one succeeds."""
        return bool(self._put(self._INITIALIZE, sysid, 0 if create_new else None))

    def cancel_initialization(self) -> bool:
        """Lets another member bootstrap."""
        return bool(self._attempt(lambda keys: keys.delete(self._INITIALIZE)))

    def set_config_value(self, value: str, version: int | None = None) -> bool:
        """Stores the dynamic configuration."""
        return bool(self._put(self._CONFIG, value, version))

    def set_failover_value(self, value: str, version: int | None = None) -> bool:
        """Stores a request for a switch-over."""
        return bool(self._put(self._FAILOVER, value, version))

    def set_history_value(self, value: str) -> bool:
        """Stores the history of timelines."""
        return bool(self._put(self._HISTORY, value))

    def set_sync_state_value(self, value: str, version: int | None = None) -> int | bool:
        """Stores which replicas are synchronous. Returns the new version, or False."""
        return self._put(self._SYNC, value, version) or False

    def delete_sync_state(self, version: int | None = None) -> bool:
        """Forgets which replicas are synchronous."""
        return bool(self._attempt(lambda keys: keys.delete(self._SYNC, version)))

    def delete_cluster(self) -> bool:
        """Removes all keys. Raises on failure, because ``patronictl remove`` ignores the result."""
        keys = self._keys()
        for key, holder in keys.holders()[1].items():
            # Other locks belong to a cluster whose path begins with this one's.
            if key == self._LEADER or key.startswith(self._MEMBERS):
                keys.release(key, holder)
        for key in keys.values():
            keys.delete(key)
        return True

    def watch(self, leader_version: int | None, timeout: float) -> bool:
        """Sleeps until the leader or the configuration changes; returns False after ``timeout``."""
        for is_wanted in self._watches:
            is_wanted.set()
        is_woken = bool(super().watch(leader_version, timeout))
        if is_woken:
            self.event.clear()
        return is_woken

    def _load_cluster(self, path: str, loader: Callable[[str], Any]) -> Any:
        try:
            return loader(path)
        except StoreError as error:
            # Patroni does not log the cause.
            _log.error("%s", error)
            raise

    def _postgresql_cluster_loader(self, path: str) -> Any:
        keys = Keys(self._nodes, path, self._retry_timeout)
        # Locks first: a member that sees no leader must see that leader's last synchronous replica.
        revision, holders = keys.holders()
        values = keys.values()
        self._member_value = values.get(self._MEMBERS + self._name)
        self._departed = {
            key: value.version
            for key, value in values.items()
            if key.startswith(self._MEMBERS) and key not in holders and value.version <= revision
        }
        return self._cluster_of(holders, values)

    def _mpp_cluster_loader(self, _path: str) -> NoReturn:
        raise PatroniFatalException(_NO_CITUS)

    def _cluster_of(self, holders: dict[str, Holder], values: dict[str, Value]) -> Any:
        members = [
            dcs.Member.from_node(version, key.removeprefix(self._MEMBERS), holders[key].fence, text)
            for key, (version, text) in values.items()
            if key.startswith(self._MEMBERS) and key in holders and version > holders[key].fence
        ]
        leader = None
        if holder := holders.get(self._LEADER):
            named = (member for member in members if member.name == holder.name)
            member = next(named, dcs.Member(-1, holder.name, None, {}))
            leader = dcs.Leader(holder.fence, holder.fence, member)
        texts = {key: value.text for key, value in values.items()}

        def parsed(kind: Any, key: str) -> Any:
            return kind.from_node(*values[key]) if key in values else None

        try:
            failsafe = json.loads(texts.get(self._FAILSAFE, "null"))
        except ValueError:
            # The leader writes it again.
            failsafe = None
        return dcs.Cluster(
            texts.get(self._INITIALIZE),
            parsed(dcs.ClusterConfig, self._CONFIG),
            leader,
            dcs.Status.from_node(texts.get(self._STATUS) or texts.get(self._LEADER_OPTIME)),
            members,
            parsed(dcs.Failover, self._FAILOVER),
            parsed(dcs.SyncState, self._SYNC) or dcs.SyncState.empty(),
            parsed(dcs.TimelineHistory, self._HISTORY),
            failsafe,
        )

    def _update_leader(self, leader: Any) -> bool:
        return self._hold_leader(leader.session if leader.name == self._name else None)

    def _delete_leader(self, _leader: Any) -> bool:
        def release(keys: Keys) -> bool:
            holder = keys.holder(self._LEADER)
            return bool(holder and holder.name == self._name and keys.release(self._LEADER, holder))

        return bool(self._attempt(release))

    def _write_leader_optime(self, last_lsn: str) -> bool:
        return bool(self._put(self._LEADER_OPTIME, last_lsn))

    def _write_status(self, value: str) -> bool:
        return bool(self._put(self._STATUS, value))

    def _write_failsafe(self, value: str) -> bool:
        return bool(self._put(self._FAILSAFE, value))

    def _hold_leader(self, fence: int | None) -> bool:
        try:
            return self._keys().hold(self._LEADER, self._name, self._ttl, fence) is not None
        except StoreError as error:
            _log.error("%s", error)
            raise

    def _start_watch(
        self,
        key: str,
        wait: Callable[[Keys, str, int | None, int], int | None],
        part_of: Callable[[Any], Any],
    ) -> threading.Event:
        """Starts the thread that wakes the loop when a key changes.

        It watches from when the returned event is set until the loop stops reading the store.
        """
        is_wanted = threading.Event()

        def follow(seen: int | None) -> None:
            while self.cluster is not None:
                keys = Keys(self._watched, self.client_path(""), self._retry_timeout + _WATCH_S)
                try:
                    present = wait(keys, key, seen, _WATCH_S)
                except StoreError as error:
                    # The loop meets the same error, and reports it.
                    _log.debug("watching %s: %s", key, error)
                    time.sleep(1)
                    continue
                if present != seen:
                    seen = present
                    self.event.set()

        def run() -> None:
            while is_wanted.wait():
                is_wanted.clear()
                cluster = self.cluster
                known = None if cluster is None else part_of(cluster)
                try:
                    follow(known.version if known else None)
                except Exception:
                    _log.exception("watching %s", key)

        threading.Thread(target=run, name="holdfast-watch", daemon=True).start()
        return is_wanted

    def _put(self, key: str, text: str, version: int | None = None) -> int | None:
        return self._attempt(lambda keys: keys.put(key, text, version))

    def _attempt(self, write: Callable[[Keys], Result]) -> Result | None:
        try:
            return write(self._keys())
        except StoreError as error:
            _log.error("%s", error)
            return None

    def _keys(self) -> Keys:
        return Keys(self._nodes, self.client_path(""), self._retry_timeout)
