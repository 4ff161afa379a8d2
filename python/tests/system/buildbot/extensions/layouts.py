"""Adds the plug-in to a configuration, and sees whether it works. Stock never imports it."""

from __future__ import annotations

import dataclasses
import shutil
import uuid

from tests.support.scale import HANG, NEVER

STOCK = "stock"
SUPERVISED = "supervised"
SETTINGS = {
    "separate": {},
    "separate-standby": {"standby": True},
    "shared": {"database": "shared"},
    "shared-standby": {"database": "shared", "standby": True},
}
"""The layouts that ``master.cfg`` selects itself."""


class Supervisor:
    """Stands in for ``holdfast-buildbot``, towards one master. No master dies."""

    home, watchdog_s = "home", NEVER

    def __init__(self, layout):
        self._layout = layout
        self.epoch = self.instance_file = uuid.uuid4().hex

    def complete(self, settings):
        place = {"endpoints": self._layout.node, "namespace": self._layout.namespace}
        return dataclasses.replace(settings, **place, lease=HANG, is_embedded=True)

    def has_ended(self, _epoch):
        return False

    def is_twin(self, _name):
        return True

    def follow(self, _standing):
        pass

    async def finish_requests(self):
        pass


class Layout:
    """The layout of one test."""

    def __init__(self, name, node, url):
        self.name, self.node, self.url = name, node, url
        self.namespace = uuid.uuid4().hex
        self.has_worked = False

    def database(self):
        """Returns the URL for a new master."""
        if not self.name.startswith("separate"):
            return self.url
        empty = self.url.removeprefix("sqlite:///")
        return f"sqlite:///{shutil.copy(empty, f'{empty}-{uuid.uuid4().hex}')}"

    def complete(self, site, supervisor):
        """Returns ``BuildmasterConfig`` with the plug-in."""
        if self.name == STOCK:
            return site
        from holdfast.buildbot import Holdfast
        from holdfast.buildbot.polling.pollers import can_catch_up
        from holdfast.buildbot.supervised.configuration import with_plugin

        if self.name == SUPERVISED:
            return with_plugin(site, supervisor)
        sources = filter(can_catch_up, site.get("change_source", []))
        settings = SETTINGS[self.name] or {"share": [one.name for one in sources]}
        plugin = Holdfast(self.node, namespace=self.namespace, lease=HANG, **settings)
        if plugin.is_shared:
            site = {**site, "multiMaster": True, "mq": {"type": "holdfast"}}
        return {**site, "services": [*site.get("services", []), plugin]}

    def is_at_work(self, master):
        """Whether the node has granted a lease, and the master runs all that it should."""
        if self.name == STOCK:
            return True
        claimed = [*master.scheduler_manager, *master.change_svc]
        if not all(one.active and not one._activityPollCall for one in claimed):
            return False
        its = running_layout(master)
        if self.name == "separate":
            return its._ownership.lease is not None
        if self.name == "separate-standby":
            return its._duties.role.is_active
        return its.has_lease and not (its._role and its._role.stands_by)

    def stands_by(self, master):
        its = running_layout(master)
        if self.name == "separate-standby":
            return its._duties.role.site is not None
        return its.has_lease and its._role.status()["role"] == "standby"


def running_layout(master):
    return master.service_manager.namedServices["Holdfast"].layout
