"""The hash of a builder changes with what it does, and not with where it is written."""

from __future__ import annotations

import pytest

from holdfast.buildbot.shared.retries.resume import define

CONFIG = """
import functools, re
from buildbot.plugins import steps, util

FLAGS = {'linux': ['-O2'], 'all': {'a', 'b'}}
FLAGS['cycle'] = FLAGS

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
])
factory.workdir = 'source'
builder = util.BuilderConfig('b', 'w', factory=factory, env={'CC': 'gcc'})
"""


def defined(text, path="/a/master.cfg"):
    names = {}
    exec(compile(text, path, "exec"), names)
    return define(names["builder"], names["factory"].steps)


def test_comments_and_the_directory_do_not_count():
    assert defined(CONFIG) == defined(f"# A comment.\nOTHER = 1\n{CONFIG}", "/b/master.cfg")


@pytest.mark.parametrize(
    ("old", "new", "part"),
    [
        ("-O2", "-O3", "step 1 of the factory"),
        ("'-g'", "'-s'", "step 1 of the factory"),
        ("strip", "lower", "step 1 of the factory"),
        ("max", "min", "step 1 of the factory"),
        ("Compile", "Test", "step 1 of the factory"),
        ("prop:dir", "prop:other", "step 2 of the factory"),
        ("make check", "make test", "step 3 of the factory"),
        ("error", "fault", "step 3 of the factory"),
        ("or 1", "and 1", "step 3 of the factory"),
        ("'token'", "'other'", "step 3 of the factory"),
        ("source", "tree", "the factory"),
        ("gcc", "clang", "the builder's env"),
    ],
)
def test_each_change_is_seen(old, new, part):
    before, after = defined(CONFIG), defined(CONFIG.replace(old, new))
    assert [name for name in before if before[name] != after[name]] == [part]
