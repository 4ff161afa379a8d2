"""Loopback mocks for pollers: GitHub, Bitbucket, Gerrit, and the programs svn and p4.

The test pushes their content, which is identified by revision.
"""

from __future__ import annotations

import contextlib
import http.server
import json
import threading
import time

PATCH = "--- a/f\n+++ b/f\n@@ -1 +1 @@\n-a\n+b\n"

SVN = """#!/bin/sh
# svn, as far as SVNPoller uses it: revisions {path}/first to {path}/last.
last=$(cat {path}/last)
case $1 in
  info) echo '<info><entry><repository><root>svn://here</root></repository></entry></info>' ;;
  log)
    echo '<log>'
    while [ "$last" -ge "$(cat {path}/first)" ]; do
      echo "<logentry revision=\\"$last\\"><author>a</author><msg>m</msg>"
      echo '<paths><path kind="file" action="M">/f</path></paths></logentry>'
      last=$((last - 1))
    done
    echo '</log>' ;;
esac
"""

P4 = """#!/bin/sh
# p4, as far as P4Source uses it: changes {path}/first to {path}/last.
last=$(cat {path}/last)
case "$*" in
  'changes -m 1 '*) echo "Change $last on 2020/01/02 by u@c 'm'" ;;
  changes*)
    from=${{2#*@}}
    while [ "$last" -ge "${{from%%,*}}" ]; do
      echo "Change $last on 2020/01/02 by u@c 'm'"
      last=$((last - 1))
    done ;;
  describe*)
    printf 'Change %s by u@c on 2020/01/02 03:04:05\\n\\n\\tm\\n\\n' "$3"
    printf 'Affected files ...\\n\\n... //f#1 edit\\n' ;;
esac
"""


class Program:
    """A program that lists numbered revisions."""

    def __init__(self, path, text, first):
        path.mkdir()
        self.path = path
        self.command = path / "run"
        self.command.write_text(text.format(path=path))
        self.command.chmod(0o755)
        (path / "first").write_text(str(first))
        self.push(first)

    def push(self, last):
        """Makes all revisions up to this one available."""
        (self.path / "last").write_text(str(last))


class Forge:
    """Pull requests and events, over HTTP."""

    def __init__(self):
        self.pulls = {}
        """The revisions of open pull requests, by their number."""
        self.events = []
        self.asked_files = threading.Event()
        """Set when a client asks which files a GitHub pull request changes."""
        self.may_answer = threading.Event()
        """That request is answered only while this is set."""
        self.may_answer.set()
        forge = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                answer = forge._answer(self.path)
                body = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
                # A master that was killed meanwhile does not read the response.
                with contextlib.suppress(OSError):
                    self.send_response(200)
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            def log_message(self, *_):
                pass

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self):
        """Stops answering."""
        self.may_answer.set()
        self._server.shutdown()
        self._server.server_close()

    def event(self, revision):
        """Returns a Gerrit push event, as a line of its stream and its log."""
        update = {"project": "p", "refName": "refs/heads/main", "newRev": revision}
        event = {"type": "ref-updated", "eventCreatedOn": int(time.time()), "refUpdate": update}
        self.events.append(event)
        return json.dumps(event)

    def _answer(self, path):
        path, _, query = path.partition("?")
        if path.startswith("/gerrit"):
            return "".join(json.dumps(event) + "\n" for event in self._since(query)).encode()
        if path.startswith("/repos/"):
            return self._github(path.split("/")[4:])
        return self._bitbucket(path)

    def _since(self, query):
        text = query.removeprefix("t1=").replace("+", " ").replace("%20", " ").replace("%3A", ":")
        since = time.mktime(time.strptime(text, "%Y-%m-%d %H:%M:%S")) - time.timezone
        return [event for event in self.events if event["eventCreatedOn"] >= since]

    def _github(self, path):
        if path == ["pulls"]:
            return [self._github_pull(number) for number in self.pulls]
        if path[2:] == ["files"]:
            self.asked_files.set()
            self.may_answer.wait()
            return [{"filename": "f"}]
        if path[2:] == ["commits"]:
            who = {"name": "a", "email": "a@example.org"}
            return [{"commit": {"author": who, "committer": who}}]
        return self._github_pull(int(path[1]))

    def _github_pull(self, number):
        repo = {"clone_url": "https://example.org/p", "full_name": "o/r"}
        return {
            "number": number,
            "title": "t",
            "body": "b",
            "html_url": "https://example.org/p",
            "updated_at": "2020-01-02T03:04:05Z",
            "commits": 1,
            "base": {"ref": "main", "repo": repo},
            "head": {"ref": "topic", "sha": f"github-{self.pulls[number]}", "repo": repo},
        }

    def _bitbucket(self, path):
        if path.endswith("/pullrequests"):
            return {"values": [self._bitbucket_pull(number) for number in self.pulls]}
        if path.startswith("/pull/"):
            return self._bitbucket_pull(int(path.rpartition("/")[2]))
        if path.startswith("/commit/"):
            links = {"html": {"href": "h"}, "diff": {"href": f"{self.url}/diff"}}
            return {"hash": path.rpartition("/")[2], "links": links}
        return PATCH.encode() if path == "/diff" else {"links": {"html": {"href": "h"}}}

    def _bitbucket_pull(self, number):
        def links(path):
            return {"self": {"href": f"{self.url}{path}"}, "html": {"href": "h"}}

        revision = f"bitbucket-{self.pulls[number]}"
        return {
            "id": number,
            "title": "t",
            "author": {"display_name": "a"},
            "updated_on": "2020-01-02T03:04:05.678",
            "links": links(f"/pull/{number}"),
            "source": {
                "branch": {"name": "topic"},
                "commit": {"hash": revision, "links": links(f"/commit/{revision}")},
                "repository": {"links": links("/repository")},
            },
        }
