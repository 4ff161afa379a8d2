"""Masters with a database each, and a worker behind the shipped proxy."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import shutil
import subprocess
import sys
import uuid
from typing import NamedTuple

from holdfast.buildbot.separate.checkpoints.succession import GAP
from tests.support.buildbot.masters import Master, Repository
from tests.support.checkout import ROOT
from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.scale import HANG

from ..haproxy import HAProxy
from ..shared.farm import WORKER, unpack_release
from . import parts

SHIPPED = (ROOT / "docs/deploy/haproxy-separate.cfg").read_text()
MEANINGS = (
    "select changeid, revision from changes",
    "select id, submitted_at || reason from buildsets",
    "select r.id, buildsetid || name from buildrequests r join builders b on b.id = builderid",
    "select x.id, name || number from builds x join builders b on b.id = builderid",
    "select name || number, x.id from builds x join builders b on b.id = builderid",
)


class Step(NamedTuple):
    name: str
    work: str
    master: str
    build: str
    request: str


class Host(Master):
    def __init__(self, rig, name):
        super().__init__(rig.site, rig.path / name)
        self.rig, self.name = rig, name
        self.ports = rig.owned.enter_context(reserved([0, 1]))
        rig.owned.callback(lambda: self.is_running and self.kill())
        self.renew()

    def renew(self):
        """Replaces the directory with that of a new master."""
        shutil.rmtree(self.path, ignore_errors=True)
        shutil.copytree(self.site.path / "template", self.path)
        tac = self.path / "buildbot.tac"
        tac.write_text(tac.read_text().replace("rotateLength = 10000000", "rotateLength = None"))
        return self.set()

    def set(self, more="", *, is_stock=False, **settings):
        plugin = None if is_stock else {**self.rig.settings, "master_name": self.name, **settings}
        arguments = (self.ports, str(self.rig.repository.path), plugin)
        text = f"c = BuildmasterConfig = configuration(basedir, *{arguments!r})\n"
        self.configure(more, f"from {parts.__name__} import *\n{text}")
        return self

    def start_released(self, version):
        """Starts with the plugin of a release, which it keeps until the next ``set``."""
        if not (folder := self.rig.path / version).exists():
            unpack_release(version, folder)
        path = self.path / "master.cfg"
        path.write_text(f"import sys; sys.path.insert(0, '../{version}')\n{path.read_text()}")
        self.start().wait_running()
        assert self.ask("import holdfast; return holdfast.__version__") == version
        return self

    @property
    def status(self):
        state = self.rig.client.state
        found = state.get(state.get_object_id(self.name, "holdfast.buildbot.Master"), "status")
        return json.loads(found.value) if found else {}

    def run_as(self, role):
        self.start().wait_running()
        return self.wait_role(role)

    def wait_role(self, role):
        self.rig.wait(lambda: self.status.get("role") == role, f"{self.name} is {role}")
        return self

    def wait_held(self, text):
        """Returns the sentence of the status that has a text."""
        return self.rig.wait(lambda: [x for x in self.status.get("held", []) if text in x], text)[0]

    def post(self, path, body, seconds=HANG):
        return post(self.ports[1], path, body, seconds)

    def push(self, branch, *revisions, **more):
        """Returns the status of the answer."""
        return push(self.ports[1], branch, *revisions, **more)

    def control(self, path, method, **params):
        call = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        status, body = self.post(f"/api/v2/{path}", call)
        return status, json.loads(body).get("result")

    def force(self, revision):
        return self.control(
            "forceschedulers/force", "force", revision=revision, builderNames=["job"]
        )

    def unfinished(self):
        return self.sql("select count(*) from buildsets where not complete")[0][0]


def post(port, path, body, seconds):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, seconds)) as connection:
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        answer = connection.getresponse()
        return answer.status, answer.read()


def push(port, branch, *revisions, seconds=HANG, **more):
    changes = [{"branch": branch, "revision": one, "author": "me", **more} for one in revisions]
    return post(port, "/change_hook/push", changes, seconds)[0]


class Rig:
    def __init__(self, site, path, cluster, names="ab", **settings):
        self.site, self.path, self.cluster = site, path, cluster
        self.owned = contextlib.ExitStack()
        self.namespace = uuid.uuid4().hex
        self.settings = {"endpoints": cluster.text, "namespace": self.namespace, "standby": True}
        self.settings.update({"preferred": False, **settings})
        self.client = self.owned.enter_context(cluster.client(namespace=self.namespace))
        self.repository = Repository(path / "repository")
        self.hosts = [Host(self, name) for name in names]
        self.proxy = HAProxy(self)
        self._meanings = {}
        for name in ("steps", "reports"):
            (path / name).touch()

    def __enter__(self):
        text = SHIPPED
        for host in self.hosts[2:]:
            # As the file says: copy each line that names b.
            named = re.compile(r"(?<=[ /-])b\b")
            lines = [(x, named.sub(host.name, x)) for x in text.splitlines(keepends=True)]
            text = "".join(old if old == new else old + new for old, new in lines)
            for shipped, port in zip((9989, 8010), host.ports):
                text = text.replace(
                    f"master-{host.name}.example.org:{shipped}", f"127.0.0.1:{port}"
                )
        self.proxy.start(text)
        (self.path / "w").mkdir()
        command = [sys.executable, "-c", WORKER, "w", str(self.proxy.ports[0]), self.path / "w"]
        self.proxy.spawn(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return self

    def __exit__(self, *_):
        self.release()
        self.owned.close()

    def start(self):
        """Starts the first master, and then its standbys."""
        first, *others = self.hosts
        first.run_as("active")
        for host in others:
            host.run_as("standby")
        self.wait_ended("tick", "None")
        self.wait(lambda: first.sql("select 1 from object_state where name = 'lastRev'"), "a poll")
        return self

    def pair(self):
        """Returns the active master, and a standby."""

        def found():
            roles = {one.status.get("role"): one for one in self.hosts if one.is_running}
            return roles.keys() >= {"active", "standby"} and (roles["active"], roles["standby"])

        return self.wait(found, "an active master and a standby")

    def wait(self, condition, what, seconds=2 * HANG):
        def explained():
            logs = (f"--- {one.path}\n{one.log()[-3000:]}" for one in self.hosts)
            return "\n".join([what, *logs])

        # A queue of builds may be long, so the limit counts from the last step.
        steps = self.path / "steps"
        while not (found := condition()):
            size = steps.stat().st_size
            wait_until(lambda: steps.stat().st_size != size or condition(), explained, seconds)  # noqa: B023
        return found

    def hold(self, *names):
        for name in names:
            (self.path / f"hold-{name}").touch()

    def release(self):
        for path in self.path.glob("hold-*"):
            path.unlink()

    def steps(self, event, name=None, work=None):
        lines = [one.split() for one in (self.path / "steps").read_text().splitlines()]
        found = [Step(*rest) for first, *rest in lines if first == event]
        return [one for one in found if name in (None, one.name) and work in (None, one.work)]

    def built(self, name, prefix=""):
        """What a step has finished, in order."""
        return [one.work for one in self.steps("end", name) if one.work.startswith(prefix)]

    def wait_begun(self, name, work):
        return self.wait(lambda: self.steps("begin", name, work), f"{name} begins {work}")

    def wait_ended(self, name, work):
        return self.wait(lambda: self.steps("end", name, work), f"{name} ends {work}")

    def wait_idle(self, host):
        """Waits until a master has finished all work, and the cluster knows that."""
        settle = """
            if 'Holdfast' not in master.config.services:
                return True
            duties = master.service_manager.namedServices['Holdfast'].layout._duties
            if duties.role.tenure:
                await duties.role.tenure.checkpoint()
            return not duties._is_busy
        """
        self.wait(
            lambda: not host.unfinished() and host.ask(settle) is True and not host.unfinished(),
            f"{host.name} is idle",
        )

    def reports(self, revision):
        found = map(json.loads, (self.path / "reports").read_text().splitlines())
        return [results for its, results in found if its == revision]

    def check(self):
        """No replaced master has started a step, and no id or number has had two meanings."""
        tenures = [int(one.build) // GAP for one in self.steps("begin")]
        assert tenures == sorted(tenures)
        for host in self.hosts:
            for query in MEANINGS:
                for key, meaning in host.sql(query):
                    assert self._meanings.setdefault((query, key), meaning) == meaning, (query, key)
        self.check_logs()

    def check_logs(self):
        assert [one.name for one in self.hosts if "[holdfast] while" in one.log()] == []
