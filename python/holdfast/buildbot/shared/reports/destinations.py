"""Tells reporters with one name apart by where they send their reports.

Most of Buildbot's reporters are named after their class. Only a URL, a host or recipients count as
a *destination*: a new token or formatter must not double the reports while masters differ.
"""

from __future__ import annotations

import re
from typing import Any

from holdfast.buildbot import adapter
from holdfast.buildbot.core.definitions import Walk, stock_bases

_ATTRIBUTES = {
    "BitbucketServerCoreAPIStatusPush": (),
    "BitbucketServerPRCommentPush": (),
    "BitbucketServerStatusPush": (),
    "BitbucketStatusPush": (),
    "GerritStatusPush": ("gerrit_server", "gerrit_port"),
    "GerritVerifyStatusPush": (),
    "GitHubStatusPush": (),
    "GitLabStatusPush": (),
    "HttpStatusPush": (),
    "MailNotifier": ("relayhost", "smtpPort", "extraRecipients", "sendToInterestedUsers"),
    "PushjetNotifier": (),
    "PushoverNotifier": ("user_key",),
    "ZulipStatusPush": ("stream",),
}
"""Buildbot's reporters, and what their destination has besides a URL."""
_LOGIN = re.compile(r"(?<=://)[^/]*@")


def destination_of(reporter: Any) -> str | None:
    """Returns a hash of a running reporter's destination; None for a site's own kind of reporter.

    Masters of different releases compare it.
    """
    for name in stock_bases(type(reporter), _ATTRIBUTES):
        values = (getattr(reporter, one, None) for one in _ATTRIBUTES[name])
        parts = [_unordered(one) if isinstance(one, (list, tuple)) else one for one in values]
        return Walk().digest([_LOGIN.sub("", adapter.messages.url_of(reporter), 1), *parts])
    return None


def _unordered(recipients: Any) -> list[str]:
    return sorted(Walk().digest(one) for one in recipients)
