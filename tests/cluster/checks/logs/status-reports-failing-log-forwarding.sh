#!/usr/bin/env bash
# If a node has been unable to forward its logs for a minute, `skiff status` says so.
. "$CHECKS/lib.sh"
lab hosts "$L" 1
cat >"$D/receiver.py" <<'PY'
import http.server
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers['content-length']))
        self.send_response(401); self.send_header('content-length', '0'); self.end_headers()
http.server.HTTPServer(('198.18.0.254', 4318), Receiver).serve_forever()
PY
background 0 python3 "$D/receiver.py"
up 1 --log-forward-url http://198.18.0.254:4318 --log-forward-header 'Authorization=Bearer expired'
pod app 'echo hello; exec sleep 1d'
within 20 grep -a '401 Unauthorized' "$D/1.log" || broken "nothing is sent"
for _ in $(seq 13); do
  sleep 5; report=$(on 1 skiff status --data-dir "$D/1" 2>&1)
  seen=$(grep -iE -m 1 'forward|198\.18\.0\.254:4318' <<<"$report") && right "$seen"
done
wrong "after 65 seconds of 401: $(tail -n 1 <<<"$report")"
