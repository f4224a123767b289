#!/usr/bin/env bash
# A registry sends half of a layer and then nothing, with the connection open. After five minutes the node gives that pull up,
# and the next one starts the pod.
. "$CHECKS/lib.sh"
lab hosts $L 1
echo 'mirrors: {stalls.test: {endpoint: ["http://198.18.0.254:5000"]}}' >$D/registries.yaml
background 0 python3 -c "
import hashlib, http.server, io, json, os, tarfile, time
def describe(kind, blob):
    digest = 'sha256:' + hashlib.sha256(blob).hexdigest(); blobs[digest] = blob
    return {'mediaType': 'application/vnd.oci.image.' + kind, 'digest': digest, 'size': len(blob)}
blobs, layer = {}, io.BytesIO()
with tarfile.open(fileobj=layer, mode='w', dereference=True) as tar:
    tar.add('$(command -v busybox)', 'sleep')
of_layer = describe('layer.v1.tar', layer.getvalue())
config = {'os': 'linux', 'architecture': '$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')', 'config': {'Cmd': ['/sleep', '1d']},
          'rootfs': {'type': 'layers', 'diff_ids': [of_layer['digest']]}}
manifest = {'schemaVersion': 2, 'config': describe('config.v1+json', json.dumps(config).encode()), 'layers': [of_layer]}
of_manifest = describe('manifest.v1+json', json.dumps(manifest).encode())
class Handler(http.server.BaseHTTPRequestHandler):
    def do_HEAD(self):
        digest = self.path.split('?')[0].split('/')[-1].replace('first', of_manifest['digest'])
        self.send_response(200); self.send_header('Content-Type', of_manifest['mediaType'])
        self.send_header('Docker-Content-Digest', digest); self.send_header('Content-Length', len(blobs[digest])); self.end_headers()
        return digest
    def do_GET(self):
        blob = blobs[digest := self.do_HEAD()]
        if digest == of_layer['digest'] and not os.path.exists('$D/stalled'):
            self.wfile.write(blob[:len(blob) // 2]); open('$D/stalled', 'w'); time.sleep(3600)
        self.wfile.write(blob)
http.server.socketserver.ThreadingTCPServer(('', 5000), Handler).serve_forever()"
up 1 --private-registry $D/registries.yaml

k run app --image stalls.test/app:first >/dev/null
within 30 test -e $D/stalled || broken "no layer is requested: $(warnings)"
within 360 '[ "$(field pod/app .status.phase)" = Running ]' || wrong "the pod has not started: $(warnings)"
right "the pod runs after: $(warnings | head -n 1)"
