"""One key of Buildbot's state, as the master, its database and the cluster see it."""

from __future__ import annotations

import json


class Value:
    """The methods call ``master.db.state``. The properties bypass the plug-in."""

    def __init__(self, world, name="counter", class_name="Step", key="key"):
        self._world, self._db, self._names = world, world.master.db, (name, class_name)
        self.id, self.key = world.result(self._db.state.getObjectId(name, class_name)), key

    def get(self, *default):
        return self._world.result(self._db.state.getState(self.id, self.key, *default))

    def set(self, value):
        return self._world.result(self._db.state.setState(self.id, self.key, value))

    def create(self, make):
        return self._world.result(self._db.state.atomicCreateState(self.id, self.key, make))

    @property
    def copy(self):
        return self._world.result(self._world.stock_state.getState(self.id, self.key, None))

    @copy.setter
    def copy(self, value):
        self._world.result(self._world.stock_state.setState(self.id, self.key, value))

    @property
    def shared(self):
        return self._world.stored(*self._names).get(self.key)

    @shared.setter
    def shared(self, value):
        state = self._world.client.state
        state.set(state.get_object_id(*self._names), self.key, json.dumps(value).encode())
