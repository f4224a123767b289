#!/usr/bin/env bash
# A receiver whose quota is used up answers 429 and asks for a pause of an hour. `skiff status` warns during that pause.
. "$CHECKS/lib.sh"
lab hosts "$L" 1
cat >"$D/receiver.py" <<'PY'
import http.server
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers['content-length']))
        self.send_response(429); self.send_header('retry-after', '3600'); self.send_header('content-length', '0'); self.end_headers()
http.server.HTTPServer(('198.18.0.254', 4318), Receiver).serve_forever()
PY
background 0 python3 "$D/receiver.py"
up 1 --log-forward-url http://198.18.0.254:4318
pod app 'echo hello; exec sleep 1d'
within 20 grep -a '429 Too Many' "$D/1.log" || broken "nothing is sent"
for _ in $(seq 10); do
  sleep 5; report=$(on 1 skiff status --data-dir "$D/1" 2>&1)
  seen=$(grep -m 1 '198\.18\.0\.254:4318' <<<"$report") && right "$seen"
done
wrong "50 seconds after the 429: $(tail -n 1 <<<"$report")"
