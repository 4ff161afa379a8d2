"""The hash of a builder changes with what it does, and not with where it is written."""

# guarantee: resumed-builds-match

from __future__ import annotations

import sys
import sysconfig
from types import ModuleType

import pytest

from holdfast.buildbot.core.definitions import Walk, masking
from holdfast.buildbot.shared.retries.resume import define

CONFIG = """
import functools, re, secrets
from buildbot.plugins import steps, util, worker

FLAGS = {'linux': ['-O2'], 'all': {'a', 'b'}}
FLAGS['cycle'] = FLAGS

MACHINES = [{'name': 'w', 'password': secrets.token_hex()}]
BUILDERS = [util.BuilderConfig('other', 'w', factory=util.BuildFactory(), tags=['old'])]
c = BuildmasterConfig = {'builders': BUILDERS, 'www': {'port': 8010}}
c['workers'] = [worker.Worker(one['name'], one['password']) for one in MACHINES]

@util.renderer
def jobs(props):
    return len(c['workers']) + len(BUILDERS) + len(MACHINES)

def flags(props, extra='-g'):
    return [flag.strip() for flag in FLAGS[props['os']]] + [extra]

class Check(steps.ShellCommand):
    command = 'make check'
    pattern = re.compile('error')

    def run(self):
        return super().run() or 1

factory = util.BuildFactory([
    steps.Compile(command=util.renderer(flags), doStepIf=functools.partial(max, 5)),
    steps.ShellSequence([util.ShellArg(util.Interpolate('ls %(prop:dir)s'), logname='ls')]),
    Check(env={'TOKEN': util.Secret('token')}),
    steps.ShellCommand(command=['make', '-j', jobs]),
])
factory.workdir = 'source'
builder = util.BuilderConfig('b', 'w', factory=factory, env={'CC': 'gcc'})
"""


def defined(text, path="/a/master.cfg"):
    names = {}
    exec(compile(text, path, "exec"), names)
    return define(names["builder"], names["factory"].steps, masking(names["c"]["workers"]))


def test_comments_and_the_directory_do_not_count():
    assert defined(CONFIG) == defined(f"# A comment.\nOTHER = 1\n{CONFIG}", "/b/master.cfg")


def test_passwords_and_the_rest_of_the_site_do_not_count():
    other = CONFIG.replace("8010}", "8011}, 'manhole': None").replace("'old'", "'new'")
    assert defined(CONFIG) == defined(other)


@pytest.mark.parametrize(
    ("old", "new", "parts"),
    [
        ("-O2", "-O3", "step 1 of the factory, the variable 'FLAGS'"),
        ("'-g'", "'-s'", "step 1 of the factory"),
        ("strip", "lower", "step 1 of the factory"),
        ("max", "min", "step 1 of the factory"),
        ("Compile", "Test", "step 1 of the factory"),
        ("prop:dir", "prop:other", "step 2 of the factory"),
        ("make check", "make test", "step 3 of the factory"),
        ("error", "fault", "step 3 of the factory"),
        ("or 1", "and 1", "step 3 of the factory"),
        ("'token'", "'other'", "step 3 of the factory"),
        ("'name': 'w'", "'name': 'v'", "step 4 of the factory, the variable 'MACHINES'"),
        ("source", "tree", "the factory"),
        ("gcc", "clang", "the builder's env"),
    ],
)
def test_each_change_is_seen(old, new, parts):
    before, after = defined(CONFIG), defined(CONFIG.replace(old, new))
    assert ", ".join(name for name in before if before[name] != after[name]) == parts


@pytest.mark.parametrize("used", ["helpers", "helpers.flag", "helpers.Flags()"])
@pytest.mark.parametrize(
    ("name", "folder", "counts"),
    [
        ("helpers", "/srv", True),
        ("buildbot.helpers", "/srv", False),
        ("helpers", "/srv/site-packages", False),
        ("helpers", "/srv/dist-packages", False),
        pytest.param("helpers", sysconfig.get_path("stdlib"), False, id="standard library"),
    ],
)
def test_only_the_sites_own_modules_count(monkeypatch, used, name, folder, counts):
    def digest(flag):
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        module.__file__ = f"{folder}/helpers.py"
        text = f"def flag(): return {flag}\nclass Flags:\n def __call__(self): return {flag}"
        exec(compile(text, module.__file__, "exec"), vars(module))
        names = {"helpers": module}
        exec(f"used = {used}\ndef render(): return used.flag", names)
        return Walk().digest(names["render"])

    assert (digest(1) != digest(2)) == counts


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"a"}, {"b"}),
        ([[1], 2], [1, [], 2]),
        ({"builders": 1, "workers": []}, {"builders": 2, "workers": []}),
    ],
)
def test_plain_data_counts(old, new):
    assert Walk().digest(old) != Walk().digest(new)
