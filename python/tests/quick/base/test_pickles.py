"""Pickles of the client's objects keep their names, because stored objects can contain them."""

from __future__ import annotations

import base64
import io
import pickle

from holdfast import Client
from holdfast.lease import Loss

RELEASED = base64.b64decode("""
gASVMwQAAAAAAABdlCiMD2hvbGRmYXN0LmNsaWVudJSMCU5hbWVkTG9ja5STlCmBlH2UjAVfY29yZZSMFGhvbGRmYXN0Ll9u
YW1lZF9sb2NrlGgCk5SMDmhvbGRmYXN0LmxvY2tzlIwFTG9ja3OUk5QpgZR9lCiMCF9jb250ZXh0lIwYaG9sZGZhc3QuX2Vu
Z2luZS5jb250ZXh0lIwHQ29udGV4dJSTlCmBlH2UKIwGZW5naW5llIwXaG9sZGZhc3QuX2VuZ2luZS5lbmdpbmWUjAZFbmdp
bmWUk5QpgZR9lCiMCWVuZHBvaW50c5SMCzEyNy4wLjAuMToxlIWUjApjcmVkZW50aWFslE6MCGRlYWRsaW5llEdAJAAAAAAA
AIwMc2Vzc2lvbl9pZGxllEdAgsAAAAAAAIwNX2Nvbm5lY3RlZF9hc5ROjAtfZm9yX2xlYXNlc5R9lIwJX3J1bnRpbWVzlH2U
dWKMCW5hbWVzcGFjZZSMAW6UjAdzZWNvbmRzlE6MB2NsdXN0ZXKUTnVijBFfZW5kc193aXRoX2NsaWVudJSIjAdfdGhyZWFk
lE51YowWaG9sZGZhc3QuX2xvY2tfcmVxdWVzdJSMB1JlcXVlc3SUk5QpgZR9lCiMBG5hbWWUjANncHWUjAVzbG90c5RLAYwI
Y2FwYWNpdHmUTowGd2VpZ2h0lE6MBnNoYXJlZJSJjAlleGNsdXNpdmWUiYwFbGFiZWyUTowDdHRslEdAJAAAAAAAAIwFZ3Jh
Y2WURwAAAAAAAAAAjAR3YWl0lE6MBWZpcnN0lImMBWJlZ2FulE6MBnRocmVhZJROdWKGlFKUc2JoAYwKSnNvbk9iamVjdJST
lCmBlH2UaAaMFWhvbGRmYXN0Ll9qc29uX29iamVjdJSMC05hbWVkT2JqZWN0lJOUKYGUfZQojAVfdmlld5SMDmhvbGRmYXN0
LnN0YXRllIwFU3RhdGWUk5QpgZR9lChoDmgSjAZfZmVuY2WUTowNX25lZWRzX29iamVjdJSJdWKMBl9uYW1lc5RoJowBY5SG
lIwGX2tub3dulE51YnNiaAGMB1N0YW5kYnmUk5QpgZR9lGgGjBFob2xkZmFzdC5fc3RhbmRieZRoVZOUKYGUfZQojAlfc2V0
dGluZ3OUjBNob2xkZmFzdC5fY2FuZGlkYXRllIwIU2V0dGluZ3OUk5QpgZR9lCiMB2NvbnRleHSUaBKMBnNvdXJjZZSMAWGU
jAZtYXN0ZXKUjAFilGg4R0AkAAAAAAAAaDlHAAAAAAAAAACMCm9uX292ZXJkdWWUTnVijAtfaXNfc3RvcHBlZJSJjAVfcnVu
c5R9lHVic2KMCGJ1aWx0aW5zlIwHZ2V0YXR0cpSTlIwVaG9sZGZhc3QuX2VuZ2luZS5saWZllIwETG9zc5STlIwFRU5ERUSU
hpRSlGUu
""")
"""The result of :func:`objects`, as release 0.10.0 pickles it."""


def objects():
    client = Client("127.0.0.1:1", namespace="n")
    lock, values = client.locks.lock("gpu"), client.state.object("n", "c")
    return [lock, values, client.standby("a", "b"), Loss.ENDED]


def names_in(pickled):
    names = set()

    class Reader(pickle.Unpickler):
        def find_class(self, module, name):
            names.add((module, name))
            return super().find_class(module, name)

    Reader(io.BytesIO(pickled)).load()
    # The others depend on the version of Python.
    return {(module, name) for module, name in names if module.startswith("holdfast.")}


def test_released_pickle_loads():
    loaded = pickle.loads(RELEASED)
    assert [type(one) for one in loaded] == [type(one) for one in objects()]
    assert (loaded[0].name, loaded[0].locked()) == ("gpu", False)


def test_new_pickle_has_the_released_names():
    assert names_in(pickle.dumps(objects(), 4)) == names_in(RELEASED)
