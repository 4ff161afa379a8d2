"""A missing worker is reported once for each absence, and only if no master has it."""

from __future__ import annotations

from tests.buildbot.mocks import SmtpServer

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
