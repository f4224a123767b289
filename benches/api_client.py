"""The two ends of api.py's requests: a client that leaves the answers undecoded, and a webhook."""

import contextlib
import http.client
import json
import ssl
import threading
from base64 import b64encode
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from planes import Failure, Plane, run

JSON = "application/json"


class Client:
    """An administrator's connection, for one thread."""

    def __init__(self, plane: Plane) -> None:
        self.plane, self.connection = plane, plane.api().connection

    def open(self, method: str, path: str, body: bytes | None = None, **headers: str) -> http.client.HTTPResponse:
        named = {name.replace("_", "-"): value for name, value in {"user_agent": "bench", **headers}.items()}
        self.connection.request(method, path, body, named)
        response = self.connection.getresponse()
        if response.status >= 300:
            raise Failure(f"{method} {path}: {response.status} {response.read()[:500]!r}")
        return response

    def send(self, method: str, path: str, body: bytes | None = None, **headers: str) -> bytes:
        return self.open(method, path, body, **headers).read()

    def call(self, method: str, path: str, body: object = None, content_type: str = JSON) -> Any:
        return json.loads(self.send(method, path, None if body is None else json.dumps(body).encode(), content_type=content_type))

    def reconnect(self) -> None:
        """A server closes a connection that has been idle while the other had its turn."""
        self.connection.close()
        self.send("GET", "/version")


class Allow(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        body = json.dumps(review).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", JSON)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextlib.contextmanager
def allowing_webhook(folder: Path) -> Iterator[dict[str, str]]:
    """Yields the `clientConfig` of an admission webhook that allows everything."""
    key, certificate = folder / "webhook.key", folder / "webhook.crt"
    request = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {key} -out {certificate} -subj /CN=webhook"
    run(f"openssl req -x509 {request} -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)

    with ThreadingHTTPServer(("127.0.0.1", 0), Allow) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {"url": f"https://127.0.0.1:{server.server_port}/", "caBundle": b64encode(certificate.read_bytes()).decode()}
        finally:
            server.shutdown()
