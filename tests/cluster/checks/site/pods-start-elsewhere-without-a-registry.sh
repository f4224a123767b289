#!/usr/bin/env bash
# With fail-over, pods of a dead server start elsewhere without an uplink: from an image of the cluster that this server has received, from an
# archive that only it had, and from a pull with a secret. The copy of that image still needs the secret.
. "$CHECKS/lib.sh"; . "$CHECKS/failover/site.bash"; . "$here/images.bash"
lab hosts $L 3; R=198.18.0.254:5000
mkdir $D/layout; build x private | tar -x -C $D/layout
cat >$D/registry.py <<'PYTHON'
"""Serves one image to the user a with the password b."""
import http.server, json, sys
target = json.load(open(sys.argv[1] + "/index.json"))["manifests"][0]
class Registry(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        last = self.path.split("?")[0].split("/")[-1]
        digest = last if ":" in last else target["digest"]
        is_allowed = self.headers["Authorization"] == "Basic YTpi"
        data = open(sys.argv[1] + "/blobs/sha256/" + digest[7:], "rb").read() if is_allowed else b""
        self.send_response(200 if is_allowed else 401)
        for header in ("Content-Type", target["mediaType"]), ("Content-Length", len(data)), ("Docker-Content-Digest", digest): self.send_header(*header)
        self.send_header("WWW-Authenticate", 'Basic realm="x"'); self.end_headers()
        if self.command == "GET": self.wfile.write(data)
    do_HEAD = do_GET
http.server.ThreadingHTTPServer(("198.18.0.254", 5000), Registry).serve_forever()
PYTHON
background 0 python3 $D/registry.py $D/layout
echo "mirrors: {'$R': {endpoint: ['http://$R']}}" >$D/r.yaml
build folder:1 folder >$D/1/agent/images/folder.tar
machines 'server server server' --failover --private-registry $D/r.yaml; laptop $D/kc1
import app:dev imported
k create secret docker-registry login --docker-server $R --docker-username a --docker-password b >/dev/null
SECRET='imagePullSecrets: [{name: login}]'

k cordon n2 n3 >/dev/null
for pair in imported=app:dev folder=folder:1 private=$R/private:1; do
  apply <<<"{apiVersion: apps/v1, kind: Deployment, metadata: {name: ${pair%=*}}, spec: {selector: {matchLabels: {app: ${pair%=*}}},
    template: {metadata: {labels: {app: ${pair%=*}}}, spec: {$SECRET, containers: [{name: c, image: '${pair#*=}', command: [sleep, 1d]}]}}}}"
done
within 90 '[ "$(places imported) $(places folder) $(places private)" = "n1 n1 n1" ]' || broken "the pods do not start"
on 0 nft 'add table inet down; add chain inet down in { type filter hook input priority 0; }; add rule inet down in tcp dport 5000 reject with tcp reset' || broken
k uncordon n2 n3 >/dev/null
is "the images on the other nodes" yes "$(works 'has_image 2 folder:1 && has_image 3 folder:1 && has_image 2 private:1 && has_image 3 private:1')"
is "a pod without the secret" ErrImageNeverPull "$(SEES_SECS=4 sees $R/private:1 2 Never)"
is "a pod with the secret" private "$(sees $R/private:1 2 Never "$SECRET")"
layer=$(jq -r '.layers[-1].digest' $D/layout/blobs/sha256/$(jq -r '.manifests[0].digest[7:]' $D/layout/index.json))
cp $D/kc1 $D/kc
is "the private layer in the cluster's registry" 404 "$(admin /v2/x/blobs/$layer)"

pull_plug 1; admin_host=2; laptop $D/kc2 2
within 120 '[[ "$(places imported) $(places folder) $(places private)" = n[23]\ n[23]\ n[23] ]]'
is "the nodes of the pods" "n[23] n[23] n[23]" "$(places imported) $(places folder) $(places private)"
import app:dev again
is "an import after the loss" again "$(sees app:dev 3)"
tally
