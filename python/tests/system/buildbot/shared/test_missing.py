"""A missing worker is reported once for each absence, and only if no master has it."""

from __future__ import annotations

import pytest

from tests.system.buildbot.mocks import SmtpServer

PAST_TIMERS = """
from twisted.internet import task
await task.deferLater(master.reactor, 3)
"""


def test_each_absence_gives_one_mail(new_farm):
    with SmtpServer() as smtp, new_farm(a={"smtp": smtp.port}, b={"smtp": smtp.port}) as farm:
        a, b = farm.hosts

        def mails(name):
            return sum(name in mail["Subject"] for mail in smtp.mails)

        def assert_mails(count):
            farm.wait(lambda: mails("worker-a") >= count, "the mail is sent")
            b.ask(PAST_TIMERS)
            farm.settle()
            assert (mails("worker-a"), mails("worker-b")) == (count, 1)

        for host in [host.start() for host in farm.hosts]:
            host.wait_running()
        assert_mails(1)

        # Only one master has it.
        farm.start(a)
        assert_mails(1)

        a.stop_worker()
        assert_mails(2)

        # It vanishes with its master.
        farm.start(a)
        a.kill()
        assert_mails(3)
        assert not b.errors()


@pytest.mark.full
def test_web_master_that_lists_the_workers_adds_no_mail_to_those_of_a_standby_site(new_farm):
    with SmtpServer() as smtp, new_farm(a={}, b={}, web={"is_engine": False}) as farm:
        a, b, web = farm.hosts
        for host in farm.hosts:
            plugin = {**farm.plugin, "standby": host is not web}
            host.write_config(smtp=smtp.port, workers=["worker-a"], plugin=plugin)

        def assert_mails(count):
            farm.wait(lambda: len(smtp.mails) >= count, "the mail is sent")
            web.ask(PAST_TIMERS)
            farm.settle()
            assert len(smtp.mails) == count

        a.start().wait_log("this master is the active one")
        farm.wait(lambda: smtp.mails, "the first absence is reported")
        farm.start(a)
        for host in [b.start(), web.start()]:
            host.wait_running()
        assert_mails(1)

        a.kill()
        b.wait_log("this master is the active one")
        assert_mails(2)
