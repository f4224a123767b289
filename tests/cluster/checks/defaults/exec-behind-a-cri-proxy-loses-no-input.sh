#!/usr/bin/env bash
# Behind a proxy that offers only CRI, `kubectl exec -i POD -- sh -c 'cat >FILE' <DUMP` stores the whole dump or fails. It needs Node.js.
. "$CHECKS/lib.sh"
type -P node >/dev/null || skipped "Node.js is not installed"
# The first start leaves a containerd that has the images and skiff's CNI directories.
up 1; pod shell; running pod/shell; lab stop $L 1
socket=/run/skiff-$(host_id 1)/containerd/containerd.sock
cat >$D/proxy.js <<'END'
const http2 = require('node:http2'), net = require('node:net'), [from, to] = process.argv.slice(2);
const runtime = http2.connect('http://localhost', {createConnection: () => net.connect(to)});
http2.createServer().on('stream', (client, headers) => {
  client.on('error', () => {});
  if (!headers[':path'].startsWith('/runtime.v1.')) {
    console.log('refused', headers[':path']);
    return client.respond({'content-type': 'application/grpc', 'grpc-status': 12}, {endStream: true});
  }
  let trailers = {};
  const call = runtime.request(headers).on('error', () => client.close()).on('trailers', all => trailers = all);
  call.on('response', all => {
    if (client.destroyed) return;
    if ('grpc-status' in all) return client.respond(all, {endStream: true});
    client.respond(all, {waitForTrailers: true});
    call.pipe(client.on('wantTrailers', () => client.sendTrailers(trailers)));
  });
  client.pipe(call);
}).listen(from);
END
background 1 node $D/proxy.js $D/cri.sock $socket; within 20 test -S $D/cri.sock || broken "no proxy"
mapfile -t arguments <$D/1.args; lab start $L 1 "${arguments[@]}" --container-runtime-endpoint $D/cri.sock
within 60 k exec shell -- true || broken "no exec behind the proxy: $(tail -n 3 $D/1.log $D/background.log)"

head -c 20000000 /dev/urandom >$D/dump
stored() {
  timeout 60 lab k $L exec -i shell -- sh -c "$1" <$D/dump || { echo failure; return; }
  echo "success with $(k exec shell -- sh -c 'wc -c </dev/shm/dump; rm /dev/shm/dump') bytes"
}
for websockets in true false; do
  export KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$websockets
  is "the outputs stay open, with WebSocket $websockets" 'failure|success with 20000000 bytes' "$(stored 'cat >/dev/shm/dump; true')"
  is "the shell becomes cat, with WebSocket $websockets" 'failure|success with 20000000 bytes' "$(stored 'cat >/dev/shm/dump')"
done
grep -q 'refused.*Containers/Get' $D/background.log || echo "skiff has not asked for containerd's own API"
tally
