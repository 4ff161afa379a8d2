"""Old proxy processes give their workers up."""

# guarantee: site-stays-redundant

from __future__ import annotations

import pytest

from holdfast_site import proxy
from holdfast_site.errors import Failure


def test_upkeep_fails_if_the_kernel_cannot_end_a_connection(machine, monkeypatch):
    answers = {"show info": "Pid: 2\n", "show stat workers 4 -1": "svname,status\nci-3,DOWN\n"}
    monkeypatch.setattr(proxy, "_ask", answers.get)
    monkeypatch.setattr(proxy, "_holders", lambda _condition: [2])
    proxy.free_stranded_workers(machine.site.settings)
    monkeypatch.setattr(proxy, "_holders", lambda _condition: [1])
    with pytest.raises(Failure, match="--cut-builds"):
        proxy.free_stranded_workers(machine.site.settings)
