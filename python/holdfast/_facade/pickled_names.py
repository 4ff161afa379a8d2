"""Keeps the names that pickles have for classes whose modules have moved.

A stored object can contain a lock object, a JSON object or a standby. Every release must load it,
and a store's list of allowed names must go on matching it.
"""

from __future__ import annotations

import sys

from holdfast._facade.json_object import NamedObject
from holdfast._lease.lock_request import Request
from holdfast._lease.named_lock import NamedLock
from holdfast._standby.candidate import Settings
from holdfast._standby.standby import Standby

_MODULES = {
    NamedLock: "holdfast._named_lock",
    NamedObject: "holdfast._json_object",
    Request: "holdfast._lock_request",
    Settings: "holdfast._candidate",
    Standby: "holdfast._standby",
}

for _class, _module in _MODULES.items():
    # Each name becomes an alias, except `_standby`, which is a package.
    setattr(
        sys.modules.setdefault(_module, sys.modules[_class.__module__]), _class.__name__, _class
    )
    _class.__module__ = _module
