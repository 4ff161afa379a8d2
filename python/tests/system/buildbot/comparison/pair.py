"""The ``master.cfg`` of :mod:`.stock` on a rig, with the lines that the guide adds."""

from __future__ import annotations

import os

from buildbot.plugins import util

from . import stock


def configuration(basedir, *, url, ports, plugin, **_):
    place = os.path.dirname(basedir)
    c = stock.configuration(place, db_url=url, workers_port=ports[0], web_port=ports[1])
    if plugin is not None:
        c["multiMaster"] = True
        c["mq"] = {"type": "holdfast"}
        settings = {"standby": True, "resume": list(stock.WORKERS), **plugin}
        c["services"].append(util.Holdfast(database="shared", **settings))
    return c
