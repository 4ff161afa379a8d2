"""An interrupted step is repeated alone only if it cannot miss output that it judges."""

# guarantee: resumed-builds-match

from __future__ import annotations

import pytest
from buildbot.plugins import steps, util
from buildbot.process.logobserver import BufferLogObserver

from holdfast.buildbot import Holdfast
from holdfast.buildbot.shared.retries.repeatable import is_repeatable


class Preset(steps.ShellCommand):
    def __init__(self):
        super().__init__(command="make")


class Observed(steps.ShellCommand):
    def __init__(self):
        super().__init__(command="make")
        self.addLogObserver("stdio", BufferLogObserver())


class Judging:
    def run(self):
        return super().run()


class Mixed(Judging, Preset):
    pass


class OwnTest(Judging, steps.Test):
    pass


REPEATABLE = [
    steps.ShellCommand(command="make"),
    steps.ShellSequence([util.ShellArg("make")]),
    steps.Configure(),
    steps.CMake(),
    steps.Compile(warningPattern=None),
    Preset(),
    steps.GitHub(repourl="repository"),
    steps.FileUpload("from", "to"),
    steps.JSONPropertiesDownload("to"),
    steps.Trigger(schedulerNames=["children"]),
    steps.Test(),
    OwnTest(),
]
OTHERS = [
    steps.Compile(),
    steps.SetPropertyFromCommand(command="make", property="made"),
    steps.PyFlakes(),
    steps.Test(maxWarnCount=0),
    steps.Test(warnOnWarnings=True),
    steps.Test(flunkOnWarnings=util.Property("is_strict")),
    OwnTest(maxWarnCount=3),
    Observed(),
    Mixed(),
    steps.MasterShellCommand("publish"),
    steps.GitPush(workdir="build", repourl="repository", branch="main"),
]


@pytest.mark.parametrize("step", REPEATABLE + OTHERS, ids=lambda step: type(step).__name__)
def test_only_known_kinds_are_repeatable(step):
    made = step.get_step_factory().buildStep()
    assert is_repeatable(made) == any(step is one for one in REPEATABLE)


def test_class_in_the_setting_marks_its_steps_whatever_their_names():
    marked = Holdfast(database="shared", repeatable=["a name", steps.Test]).repeatable
    assert is_repeatable(OwnTest(name="generated", maxWarnCount=3), marked)
    assert not is_repeatable(Mixed().get_step_factory().buildStep(), marked)
