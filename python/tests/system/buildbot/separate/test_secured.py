"""A master survives a cluster that denies it access, says why, and recovers."""

# guarantee: starts-without-the-cluster

from __future__ import annotations

import shutil

import pytest
from buildbot.config import ConfigErrors

from holdfast.buildbot import Holdfast
from tests.support.buildbot.masters import LEASE, Repository, git_source, now, reconfigure
from tests.support.cluster import wait_until
from tests.support.tls import TOKEN, credential_text, files_with_secret

from .test_services import COUNTERS, FOUND

IMPATIENT = "from holdfast.buildbot.core import ownership; ownership.REFUSED_S = 0.2\n"


@pytest.mark.parametrize("secret", [TOKEN, credential_text(), {"token": TOKEN}], ids=len)
def test_secret_in_the_configuration_is_refused(secret):
    with pytest.raises(ConfigErrors, match="must be the path") as refused:
        Holdfast(credential=secret)
    assert TOKEN not in str(refused.value)


def test_master_polls_whenever_its_file_is_right(secured, site, tmp_path):
    [endpoint] = secured.direct
    rest = (
        IMPATIENT + git_source(Repository(tmp_path / "git")) + COUNTERS.format(endpoints=endpoint)
    )
    plugin = f"c['services'].append(util.Holdfast({{}}, share=['git'], lease={LEASE}))\n"
    master = site.master("secured", rest + plugin.format(repr(endpoint)))
    own = master.path / "ci.credential"

    def polls_with(file):
        master.forget_log()
        shutil.copy(file, own)
        master.wait_log("'git' is owned by this master")
        at = now()
        wait_until(lambda: master.polls_since(at), master.log)
        assert files_with_secret(master.path, own) == []
        master.forget_log()

    def is_denied(reason):
        master.wait_log(f"no access to the cluster ({reason})")

    try:
        master.start().wait_running()
        is_denied("TLS_REQUIRED")
        assert master.ask(FOUND) == [0] * 5
        reconfigure(master, rest + plugin.format("credential='ci.credential'"))
        is_denied("BAD_CREDENTIAL")
        shutil.copy(secured.add_client("other", "--namespace", "other"), own)
        is_denied("FORBIDDEN")
        polls_with(secured.add_client("first", "--namespace", "default"))

        secured.run("clients", "remove", "first")
        is_denied("UNAUTHENTICATED")
        master.wait_log("is not owned by this master")
        polls_with(secured.add_client("second", "--namespace", "default"))

        secured.run("trust", "renew", str(tmp_path / "new"))
        is_denied("UNTRUSTED")
        master.wait_log("is not owned by this master")
        polls_with(tmp_path / "new/second.credential")
    finally:
        master.stop()
