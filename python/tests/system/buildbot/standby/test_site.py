"""A configuration that was written for one master behaves the same with a standby."""

from __future__ import annotations

import contextlib
import signal

import pytest

from tests.support.ports import reserved
from tests.support.scale import HANG
from tests.system.buildbot.mocks import IrcServer, SmtpServer
from tests.system.buildbot.shared.farm import RETRY, SUCCESS


@contextlib.contextmanager
def with_people(new_rig, **options):
    with IrcServer() as irc, SmtpServer() as smtp, reserved([0]) as [try_port]:
        options["mocks"] = {"irc": irc.port, "smtp": smtp.port, "try_port": try_port}
        with new_rig(a=options, b=options) as rig:
            rig.irc, rig.smtp, rig.try_port = irc, smtp, try_port
            yield rig


def assert_one_master(rig, master, phase):
    """Uses all that exists twice with two active masters."""
    rig.wait_workers(master)
    rig.front.hook(f"{phase}-box", "boxed")
    rig.front.hook(f"{phase}-local", "local")
    with rig.building("locked", f"{phase}-locked"):
        rig.wait_for_lock(f"{phase}-rival")
    patch = rig.path / "try.diff"
    patch.write_text("a patch\n")
    login = ["--connect=pb", f"--master=127.0.0.1:{rig.try_port}", "-u", "me", "--passwd=secret"]
    rig.site.run("try", *login, "--repository=r", f"--diff={patch}", f"--baserev={phase}-try")
    for name in ("box", "local", "locked", "rival", "try"):
        assert rig.wait_results(f"{phase}-{name}", SUCCESS) == [master]
    rig.wait(lambda: not rig.docker.names(), "the container is removed")
    rig.wait(lambda: rig.irc.online == ["bot"] and rig.smtp.mails, "the bot and the mail")
    assert [one["Subject"].split()[-2] for one in rig.smtp.mails] == ["absent"]
    assert set(rig.column("SELECT masterid FROM connected_workers")) == {master.id}


@pytest.mark.full
def test_stock_master_is_the_baseline(new_rig):
    with with_people(new_rig, plugin=None) as rig:
        rig.open(rig.hosts[0])
        assert_one_master(rig, rig.hosts[0], "stock")


def test_site_has_one_master_before_a_kill_after_it_and_when_the_role_is_back(new_rig):
    with with_people(new_rig) as rig:
        rig.open()
        first, second = rig.pair()
        # A master reports its digest only after it has read the other one's.
        rig.wait(lambda: all(rig.status(one)["configuration"] for one in rig.hosts), "both digests")
        assert rig.status(first)["configuration"] == rig.status(second)["configuration"] is not None
        assert_one_master(rig, first, "before")

        with rig.building("locked", "killed"), rig.building("boxed", "contained"):
            [container] = rig.docker.names()
            first.kill()
            first.start()
            rig.wait_begun("killed")
            rig.wait_begun("contained")
            assert container not in rig.docker.names()
        assert rig.wait_results("killed", RETRY, SUCCESS) == [first, second]
        assert rig.wait_results("contained", RETRY, SUCCESS) == [first, second]
        # The old container may have tried to log in.
        second.excuse_errors()
        assert rig.pair() == (second, first)
        assert_one_master(rig, second, "after")

        with rig.building("locked", "stopped"):
            second.signal(signal.SIGTERM)
            assert second.process.wait(HANG) == 0
        assert rig.wait_results("stopped", RETRY, SUCCESS) == [second, first]
        assert_one_master(rig, first, "back")
        assert len(rig.irc.logins) == 3
        rig.check(repeats=2)
