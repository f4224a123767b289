#!/usr/bin/env bash
# If a node has been unable to forward its logs for a minute, `skiff status` says so. An Event tells of lines that were removed unsent.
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
up 1 --log-forward-url http://198.18.0.254:4318 --log-forward-header 'Authorization=Bearer expired' --log-history-max-size 1Ki
pod app 'echo hello; exec sleep 1d'
within 20 grep -a '401 Unauthorized' "$D/1.log" || broken "nothing is sent"
pod lost 'echo unsent; exec sleep 1d'; running pod/lost
is "the status" yes "$(within 65 "on 1 skiff status --data-dir $D/1 2>&1 | grep -iE 'forward|198.18.0.254:4318'" && echo yes)"

# The node lists its logs every 10 s, and the history has no room for this one.
sleep $((12 * SLOWDOWN)); k delete pod lost >/dev/null
is "the Event about lost lines" yes "$(works 'warnings reason=LogsLost | grep ^n1')"
tally
