"""private_registry.py LAYOUT SECONDS: serves one image on host 0 to the users a:b and c:d. Large blobs are that late."""

import http.server
import json
import sys
import time
from pathlib import Path

layout, delay = Path(sys.argv[1]), int(sys.argv[2])
target = json.loads((layout / "index.json").read_text())["manifests"][0]


class Registry(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        last = self.path.split("?")[0].split("/")[-1]
        digest = last if ":" in last else target["digest"]
        is_allowed = self.headers["Authorization"] in ("Basic YTpi", "Basic Yzpk")
        data = (layout / "blobs/sha256" / digest[7:]).read_bytes() if is_allowed else b""

        self.send_response(200 if is_allowed else 401)
        self.send_header("Content-Type", target["mediaType"])
        self.send_header("Content-Length", str(len(data)))
        self.send_header("Docker-Content-Digest", digest)
        self.send_header("WWW-Authenticate", 'Basic realm="x"')
        self.end_headers()
        if self.command == "GET":
            time.sleep(delay if len(data) > 500_000 else 0)
            self.wfile.write(data)

    do_HEAD = do_GET


http.server.ThreadingHTTPServer(("198.18.0.254", 5000), Registry).serve_forever()
