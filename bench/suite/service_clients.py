"""Minimal clients for the HTTP and PostgreSQL ports of a node, which log in as a SCRAM user."""

import base64
import hashlib
import hmac
import http.client
import json
import secrets
import socket
import struct
from typing import Any, NamedTuple

TIMEOUT_SECONDS = 300


class User(NamedTuple):
    name: str
    password: str
    # The loopback address that the user connects from.
    address: str


class Rejected(OSError):
    """The service responded with an error."""


class HttpClient:
    """One persistent connection, which is opened again after an error."""

    def __init__(self, port: int, user: User) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS, (user.address, 0))
        credentials = base64.b64encode(f"{user.name}:{user.password}".encode()).decode()
        self.headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/json"}

    def close(self) -> None:
        self.connection.close()

    def request(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> bytes:
        """Returns the body of a successful response. A `body` that is not bytes is sent as JSON."""
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()

        try:
            self.connection.request(method, path, body, self.headers | (headers or {}))
            response = self.connection.getresponse()
            content = response.read()
        except OSError:
            self.close()
            raise

        if response.status >= 400:
            self.close()
            raise Rejected(f"{response.status} {content.decode()}")
        return content


class PostgresClient:
    """One session that uses the simple query protocol."""

    def __init__(self, port: int, user: User) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS, (user.address, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")

        self.send(b"", struct.pack(">hh", 3, 0) + f"user\0{user.name}\0\0".encode())
        self.authenticate(user.password)
        self.wait_until_ready()

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def query(self, text: str) -> None:
        self.send(b"Q", text.encode() + b"\0")
        self.wait_until_ready()

    def authenticate(self, password: str) -> None:
        """Performs the client's side of SCRAM-SHA-256 (RFC 5802), without verifying the server."""
        if b"SCRAM-SHA-256" not in self.receive()[1]:
            raise Rejected("the port did not ask for a password")

        client_first = f"n=,r={secrets.token_hex(16)}"
        initial = f"n,,{client_first}".encode()
        self.send(b"p", b"SCRAM-SHA-256\0" + struct.pack(">i", len(initial)) + initial)

        server_first = self.receive()[1][4:].decode()
        fields = dict(field.split("=", 1) for field in server_first.split(","))
        salted = hashlib.pbkdf2_hmac("sha256", password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))

        client_key = hmac.digest(salted, b"Client Key", "sha256")
        client_final = f"c=biws,r={fields['r']}"
        transcript = f"{client_first},{server_first},{client_final}".encode()
        signature = hmac.digest(hashlib.sha256(client_key).digest(), transcript, "sha256")

        proof = bytes(a ^ b for a, b in zip(client_key, signature))
        self.send(b"p", client_final.encode() + b",p=" + base64.b64encode(proof))

    def send(self, kind: bytes, body: bytes) -> None:
        self.socket.sendall(kind + struct.pack(">i", len(body) + 4) + body)

    def receive(self) -> tuple[bytes, bytes]:
        header = self.responses.read(5)
        if len(header) < 5:
            raise ConnectionError("the node closed the connection")

        kind, length = struct.unpack(">ci", header)
        return kind, self.responses.read(length - 4)

    def wait_until_ready(self) -> None:
        """Discards messages up to ReadyForQuery, and raises the error among them."""
        error = None
        while (message := self.receive())[0] != b"Z":
            if message[0] == b"E":
                error = message[1].replace(b"\0", b" ").decode()

        if error:
            raise Rejected(error)
