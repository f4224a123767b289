#!/usr/bin/env bash
# A backend's machine dies while the ingress has an open connection to it, and no EndpointSlice changes. The request goes to the other
# backend, and later requests do not try the dead one. A backend that is only slow keeps its request.
. "$CHECKS/lib.sh"
up; lab hosts $L 3
cat >$D/backend.py <<'PYTHON'
import http.server, sys, time
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        time.sleep(7 * (self.path == "/slow"))
        self.send_response(200); self.send_header("Content-Length", "1"); self.end_headers(); self.wfile.write(sys.argv[1].encode())
http.server.socketserver.ThreadingTCPServer(("", 80), Handler).serve_forever()
PYTHON
for host in 2 3; do background $host python3 $D/backend.py $host; within 30 on 0 curl -sf 198.18.0.$host || broken "no backend"; done
outside default web 80
k patch endpointslice web -p '{"endpoints": [{"addresses": ["198.18.0.2"]}, {"addresses": ["198.18.0.3"]}]}' >/dev/null
ingress default web web.test / web:80; serves web.test || broken "the ingress does not answer"

is "a slow answer" '[23]' "$(get web.test /slow -m 30)"
is "its requests" 1 "$(grep -c /slow $D/background.log)"

is "both backends" '2323|3232' "$(get web.test '/?[1-4]' --no-globoff)"
on 3 nft 'add table inet dead; add chain inet dead in { type filter hook input priority 0; policy drop; }
  add rule inet dead in tcp flags syn counter' || broken
is "requests after the death" 22222222 "$(get web.test '/?[1-8]' --no-globoff -m 30)"
is "new connections to the dead backend" '.*packets 0 .*' "$(on 3 nft list table inet dead)"

on 3 nft delete table inet dead
is "the backend gets requests again" yes "$(works '[ "$(get web.test)" = 3 ]')"
tally
