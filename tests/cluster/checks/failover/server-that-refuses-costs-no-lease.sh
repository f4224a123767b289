#!/usr/bin/env bash
# While one server answers an agent's writes with an error at once, the agent keeps its lease through the other server.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
machines 'server server witness agent' --failover
within 60 has_lease 4 Held || wrong "the lease is $(lease 4)"

# The webhook is on the loopback address, so a server without it answers 500.
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hook -addext subjectAltName=IP:127.0.0.1 \
  -addext basicConstraints=CA:false -keyout $D/hook.key -out $D/hook.crt 2>/dev/null
cat >$D/hook.py <<END
import http.server, json, os, ssl
class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        body = json.dumps(review).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
open("$D/hook.pid", "w").write(str(os.getpid()))
server, context = http.server.HTTPServer(("127.0.0.1", 8443), Hook), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("$D/hook.crt", "$D/hook.key")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
END
apply <<<"{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: hook},
  webhooks: [{name: hook.lab.test, sideEffects: None, admissionReviewVersions: [v1], failurePolicy: Fail,
    clientConfig: {url: 'https://127.0.0.1:8443/', caBundle: $(base64 -w 0 $D/hook.crt)},
    rules: [{apiGroups: [''], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}],
    matchConditions: [{name: agent, expression: 'request.userInfo.username == \"system:node:n4\"'}]}]}"

# The agent prefers one of the two.
for host in 1 2; do
  background $host python3 $D/hook.py
  within 30 on $host curl -sk https://127.0.0.1:8443/ || broken "no webhook"
  workload StatefulSet db$host 4
  is "the lease through n$host" yes "$(works "lease 4 | grep Held.*db$host-0")"
  kill "$(cat $D/hook.pid)"
done
tally
