"""Compares the answers of two proxies.

    compare.py serve                      the backends, which describe each request, and a service for forwardAuth
    compare.py ask ROUTES SKIFF TRAEFIK   prints each difference, and then the count
"""

import gzip
import http.client
import http.server
import itertools
import json
import re
import ssl
import sys
import threading
from pathlib import Path

BACKEND_PORTS = (8001, 8002, 8003)
AUTH_PORT = 8009
PATHS = ("/", "/api", "/api/", "/api-docs", "/api/v1/a.json?to=c", "/api/a%20b?x=%2F", "/admin", "/admin/users?page=2")
# skiff may refuse these where Traefik lets them pass, but never the other way round.
ODD_PATHS = (
    "/admin/", "//admin", "/./admin", "/api/../admin", "/api/%2e%2e/admin", "/%61dmin", "/Admin", "/admin;x",
    "/admin%2Fusers", "/api/..%2Fadmin",
    "/api/..;/admin", "/admin/../api", "/admin/%2e%2e/api", "/admin/..", "/admin//", "/admin%00", "/api\\..\\admin", "/%41pi", "/admin/.",
)
REQUESTS: tuple[tuple[str, dict[str, str], bytes | None], ...] = (
    ("GET", {}, None),
    ("GET", {"X-To": "c", "Accept-Encoding": "gzip", "X-User": "forged", "X-Forwarded-For": "192.0.2.1"}, None),
    ("GET", {"Authorization": "Basic YW5uOnNlY3JldA==", "Cookie": "session=ann", "Origin": "https://app.test"}, None),
    ("POST", {"Authorization": "Basic YW5uOndyb25n"}, b"more than ten bytes"),
    ("OPTIONS", {"Origin": "https://app.test", "Access-Control-Request-Method": "PUT"}, None),
)
# These name the proxy or the time, or frame the message.
OWN_HEADERS = {"date", "server", "content-length", "transfer-encoding", "connection", "x-forwarded-server", "via", "accept-encoding"}
Answer = dict[str, object]


class Backend(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        port = self.connection.getsockname()[1]
        status, headers = 200, {"Content-Type": "application/json", "X-Backend-Version": "1"}
        if port == AUTH_PORT and self.headers.get("Cookie") == "session=ann":
            headers = {"X-User": "ann"}
        elif port == AUTH_PORT:
            original = [self.headers.get(f"X-Forwarded-{name}") for name in ("Method", "Proto", "Host", "Uri")]
            status, headers = 302, {"Location": "https://login.test/?for={}+{}://{}{}".format(*original)}

        seen = {f"request {name.lower()}": value for name, value in self.headers.items() if name.lower() not in OWN_HEADERS}
        body = b"" if port == AUTH_PORT else json.dumps({"backend": port, "target": self.requestline.split()[1], **seen}).encode()
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_OPTIONS = answer

    def log_message(self, format: str, *args: object) -> None:
        pass


def serve() -> None:
    for port in (*BACKEND_PORTS, AUTH_PORT):
        threading.Thread(target=http.server.ThreadingHTTPServer(("198.18.0.254", port), Backend).serve_forever).start()
    threading.Event().wait()


def fetch(proxy: http.client.HTTPConnection, host: str, path: str, method: str, headers: dict[str, str], body: bytes | None) -> Answer:
    proxy.request(method, path, body, {"Host": host, **headers})
    response = proxy.getresponse()
    content = response.read()
    shown = {name.lower(): value for name, value in response.getheaders() if name.lower() not in OWN_HEADERS}
    if response.status >= 400 or body:
        proxy.close()

    if response.status != 200 or not content:
        # Each proxy has its own pages, with their own headers.
        kept = ("location", "www-authenticate", "access-control-")
        return {"status": response.status, **{name: value for name, value in shown.items() if name.startswith(kept)}}
    return {"status": 200, **shown, **json.loads(gzip.decompress(content) if shown.get("content-encoding") == "gzip" else content)}


def difference(path: str, ours: Answer, theirs: Answer) -> dict[str, tuple[object, object]]:
    # For the sake of caches, skiff says so also of a response that it could have compressed.
    if ours.get("vary") == "Accept-Encoding" and "content-encoding" not in theirs:
        theirs["vary"] = ours["vary"]
    is_guarded = theirs["status"] in (302, 401, 403)
    if path in ODD_PATHS and not (is_guarded and "backend" in ours):
        return {}
    return {name: (ours.get(name), theirs.get(name)) for name in ours.keys() | theirs.keys() if ours.get(name) != theirs.get(name)}


def ask(routes: str, *addresses: str) -> None:
    hosts = sorted({*re.findall(r"`([a-z.]+[.]test)`", Path(routes).read_text()), "two.many.test", "unknown.test", "RULES.test"})
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    proxies: dict[str, list[http.client.HTTPConnection]] = {
        "http": [http.client.HTTPConnection(address, timeout=20) for address in addresses],
        "https": [http.client.HTTPSConnection(address, timeout=20, context=context) for address in addresses],
    }
    sites = [("http", host) for host in hosts] + [("https", host) for host in ("https.test", "secure.test", "ingress.test", "rules.test")]

    asked = served = differing = 0
    for (scheme, host), path, request in itertools.product(sites, PATHS + ODD_PATHS, REQUESTS):
        ours, theirs = (fetch(proxy, host, path, *request) for proxy in proxies[scheme])
        found = difference(path, ours, theirs)
        asked, served, differing = asked + 1, served + ("backend" in theirs), differing + bool(found)
        if found:
            print(f"{request[0]} {scheme}://{host}{path} with {sorted(request[1])}: skiff and Traefik have {found}")
    print(f"{differing} of {asked} answers differ; Traefik has passed {served} requests on")
    sys.exit(differing > 0 or served == 0)


if sys.argv[1] == "serve":
    serve()
else:
    ask(*sys.argv[2:])
