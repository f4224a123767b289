#!/usr/bin/env bash
# A receiver that answers every request with 400, because the URL has the wrong path or scheme, costs no lines.
# Once the URL is corrected, the lines that the node still has arrive.
. "$CHECKS/lib.sh"
lab hosts "$L" 1; : >"$D/got"
cat >"$D/receiver.py" <<'PY'
import http.server, re, sys
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers['content-length']))
        # VictoriaLogs answers an unknown path with 400.
        known = self.path == '/insert/opentelemetry/v1/logs'
        with open(sys.argv[1] + ('/got' if known else '/refused'), 'ab') as out:
            out.writelines(line + b'\n' for line in re.findall(rb'line-\d{4}', body))
        self.send_response(200 if known else 400); self.send_header('content-length', '0'); self.end_headers()
http.server.HTTPServer(('198.18.0.254', 9428), Receiver).serve_forever()
PY
background 0 python3 "$D/receiver.py" "$D"
up 1 --log-forward-url http://198.18.0.254:9428
pod app 'for i in $(seq 1001 1500); do echo line-$i; done; exec sleep 1d'; running pod/app
within 20 test -s "$D/refused" || broken "nothing is sent"
sleep 2; lab stop "$L" 1
lab start "$L" 1 server --write-kubeconfig "$D/kc" --token "$TOKEN" --agent-token "$AGENT_TOKEN" \
  --log-forward-url http://198.18.0.254:9428/insert/opentelemetry/v1/logs
within 30 k exec app -- sh -c 'echo line-9999 >/proc/1/fd/1' && within 20 grep line-9999 "$D/got" || broken "the right URL gets nothing"
count=$(grep line-1 "$D/got" | sort -u | wc -l)
[ "$count" = 500 ]; verdict $? "$count of 500 lines arrived after the URL was corrected"
