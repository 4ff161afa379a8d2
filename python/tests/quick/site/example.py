"""Sites that are made from the shipped ``site.conf``."""

from __future__ import annotations

import re
from pathlib import Path

from holdfast_site import settings
from holdfast_site.directory import SHIPPED, Site

TEXT = (SHIPPED / "site/site.conf").read_text()


def edited(text=TEXT, **values):
    for key, value in values.items():
        text, count = re.subn(rf"(?m)^#?{key} =.*", f"{key} = {value}", text)
        assert count == 1, key
    return text


def site(text=TEXT, path=Path("/root/site"), **values):
    found = settings.parse(edited(text, **values), "site.conf")
    return Site(path, found, next(iter(found.machines)), "ens3")
