"""Mocks of the servers that a master calls. Each listens on loopback, in a ``with`` block."""

from __future__ import annotations

import contextlib
import email
import http.server
import json
import socket
import socketserver
import threading


class _Server(socketserver.ThreadingTCPServer):
    """Calls ``talk(connection, lines)`` for each client, in a thread."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.port = self.server_address[1]

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, connection, _address):
        # A killed master resets its connections.
        with contextlib.suppress(ConnectionError), connection.makefile(encoding="utf-8") as file:
            self.talk(connection, (line.rstrip("\n") for line in file))


class StatusServer(_Server):
    """Accepts the reports of an ``HttpStatusPush``."""

    def __init__(self):
        super().__init__()
        self.url = f"http://127.0.0.1:{self.port}"
        self.finished = []
        """The id of each build that was reported as finished."""

    def finish_request(self, connection, address):
        with contextlib.suppress(ConnectionError):
            _StatusHandler(connection, address, self)


class _StatusHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        build = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if build["complete"]:
            self.server.finished.append(build["buildid"])
        self.send_response_only(200)
        self.end_headers()


class IrcServer(_Server):
    """Lets every bot in, even under a nickname that is taken."""

    def __init__(self):
        super().__init__()
        self.logins = []
        """The nickname of each login so far."""
        self.messages = []
        """The text of each message so far."""
        self._online = {}

    @property
    def online(self):
        """The nickname of each open connection."""
        return list(self._online.values())

    def hang_up(self):
        for connection in list(self._online):
            connection.shutdown(socket.SHUT_RDWR)

    def talk(self, connection, lines):
        try:
            for line in lines:
                verb, _, rest = line.partition(" ")
                if verb == "NICK":
                    self.logins.append(rest)
                    self._online[connection] = rest
                    connection.sendall(f":mock 001 {rest} :welcome\r\n".encode())
                elif verb == "JOIN":
                    connection.sendall(f":{self._online[connection]}!u@h JOIN {rest}\r\n".encode())
                elif verb == "PRIVMSG":
                    self.messages.append(rest.partition(" :")[2])
                elif verb == "QUIT":
                    return
        finally:
            self._online.pop(connection, None)


class SmtpServer(_Server):
    """Accepts every mail."""

    def __init__(self):
        super().__init__()
        self.mails = []
        """Each mail so far, as an ``email.message.Message``."""

    def talk(self, connection, lines):
        connection.sendall(b"220 mock\r\n")
        for line in lines:
            if line == "QUIT":
                connection.sendall(b"221 bye\r\n")
                return
            if line == "DATA":
                connection.sendall(b"354 go on\r\n")
                self.mails.append(email.message_from_string("\n".join(iter(lines.__next__, "."))))
            connection.sendall(b"250 ok\r\n")
