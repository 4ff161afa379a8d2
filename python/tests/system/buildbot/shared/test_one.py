"""An IRC bot in ``HoldfastOne`` has one connection while it runs, and none after its stop."""

from __future__ import annotations

from tests.support.scale import lasting
from tests.system.buildbot.mocks import IrcServer

PAST_RECONNECT = """
from twisted.internet import task
await task.deferLater(master.reactor, 1.5)
"""


def test_bot_that_starts_again_is_connected_once(new_farm):
    with IrcServer() as irc, new_farm(a={"has_proxy": True, "is_engine": False}) as farm:
        [host] = farm.hosts
        farm.plugin["lease"] = lasting(2)
        host.write_config(irc={"nick": "bot", "port": irc.port})
        farm.start()
        farm.wait(lambda: irc.online == ["bot"], "the bot is connected")

        host.forget_log()
        host.proxy.refuse()
        host.wait_log("'IRC' steps down")
        host.ask(PAST_RECONNECT)
        assert irc.online == []
        host.proxy.listen()
        farm.wait(lambda: irc.online, "the bot is back")
        host.ask(PAST_RECONNECT)
        assert irc.online == ["bot"]

        host.reconfigure(irc={"nick": "new", "port": irc.port})
        farm.wait(lambda: irc.online == ["new"], "the bot has its new name")
        # Buildbot logs an error if a bot stops while it loads its state, right after its login.
        host.ask(PAST_RECONNECT)
        assert irc.online == ["new"]
        # It stops while it waits to reconnect.
        irc.hang_up()
        host.ask("await master.service_manager.namedServices['IRC'].deactivate()" + PAST_RECONNECT)
        assert irc.online == []
        host.ask("await master.service_manager.namedServices['IRC'].activate()" + PAST_RECONNECT)
        assert farm.wait(lambda: irc.online, "the bot is back") == ["new"]
        assert not host.errors()
