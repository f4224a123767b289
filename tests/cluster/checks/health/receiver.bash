# A receiver of alerts on host 0. It writes the path and the body of each request as a line to $D/received, and answers 500 while $D/failing exists.
# shellcheck disable=SC2034 # The checks use it.
RECEIVER=http://198.18.0.254:8000
lab hosts $L 1; touch $D/received
background 0 python3 -c "
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get('Content-Length', 0))).decode().replace('\n', ' ')
        fails = os.path.exists('$D/failing')
        if not fails:
            print(self.path, body, file=open('$D/received', 'a'))
        self.send_response(500 if fails else 200); self.end_headers()
    do_GET = do_POST
http.server.socketserver.ThreadingTCPServer(('', 8000), Handler).serve_forever()"

# The machine that runs the checks may have a full disk of its own.
alerts() {
  sed -n 's/^[^ ]* {/{/p' $D/received | jq -r '.alerts[] | select(.reason != "DiskAlmostFull") | "\(.reason):\(.subject):\(if .ended then "ended" else "open" end)"' | xargs
}
