"""Serves the directory `site` on port 8000, also as a proxy, with the fault that the file `fault` names."""

import socketserver
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import unquote, urlparse


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        fault = Path("fault").read_text().strip()
        file = Path("site" + unquote(urlparse(self.path).path))
        if not file.is_file():
            return self.send_error(404, "Not Found")
        body = b"<!DOCTYPE html><title>Sign in</title>" if fault == "login" else file.read_bytes()
        start = 0 if fault == "no-ranges" else int(self.headers.get("Range", "bytes=0-")[6:-1])
        self.send_response(206 if start else 200)
        self.send_header("Content-Length", len(body) - start)
        if start:
            self.send_header("Content-Range", f"bytes {start}-{len(body) - 1}/{len(body)}")
        self.end_headers()
        is_cut = fault == "cut" and file.name.startswith("skiff-")
        self.wfile.write(body[start : start + 100] if is_cut else body[start:])


server = socketserver.ThreadingTCPServer(("127.0.0.1", 8000), Handler)
print("listening", flush=True)
server.serve_forever()
