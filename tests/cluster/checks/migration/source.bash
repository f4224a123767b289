# shellcheck shell=bash
# The files of a stopped k3s or k0s below $R, and `skiff migrate` on host 1 with them.
R=$D/root; K3S=$R/var/lib/rancher/k3s; K0S=$R/var/lib/k0s
authority() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 900 -subj "/CN=${1##*/}" -keyout $1.key -out $1.crt 2>/dev/null; }
k3s_files() {   # k3s_files [DIRECTORY]
  local name tls=${1:-$K3S}/server/tls; mkdir -p $tls $R/etc/rancher/k3s
  for name in server-ca client-ca request-header-ca; do authority $tls/$name; done
  openssl genrsa -traditional -out $tls/service.key 2048 2>/dev/null; echo 'node-name: n1' >$R/etc/rancher/k3s/config.yaml
}
k0s_files() {
  mkdir -p $K0S/pki $R/etc/k0s; authority $K0S/pki/ca; authority $K0S/pki/front-proxy-ca
  openssl genrsa -traditional -out $K0S/pki/sa.key 2048 2>/dev/null
}
# kine FILE: writes kine's database with the objects from stdin, which are in the syntax of jq.
kine() {
  mkdir -p ${1%/*}; rm -f $1
  jq -nc "$(cat)" | python3 -c '
import json, sqlite3, sys, uuid
db = sqlite3.connect(sys.argv[1])
db.execute("CREATE TABLE kine (id INTEGER PRIMARY KEY, name, created, deleted, create_revision, prev_revision, lease, value, old_value)")
for item in map(json.loads, sys.stdin):
    meta = item["metadata"]
    meta.setdefault("uid", str(uuid.uuid4()))
    meta.setdefault("creationTimestamp", "2025-01-01T00:00:00Z")
    key = "/".join(filter(None, ["/registry", item["kind"].lower() + "s", meta.get("namespace"), meta["name"]]))
    db.execute("INSERT INTO kine VALUES (NULL, ?, 1, 0, 0, 0, 0, ?, NULL)", (key, json.dumps(item).encode()))
db.commit()' $1 || broken "no database"
}
# k3s_node [ARGUMENT]...: the Node n1, with the arguments of `k3s server` as k3s records them.
k3s_node() {
  jq -nc '{apiVersion: "v1", kind: "Node", metadata: {name: "n1", labels: {"kubernetes.io/hostname": "n1"},
    annotations: {"k3s.io/node-args": (["server"] + $ARGS.positional | tojson)}}}' --args -- "$@"
}
migrate() { on 1 skiff migrate --root $R --data-dir $D/1 --output json "$@" >$D/report 2>$D/said; }
report() { jq -r "$1" $D/report; }
start_migrated() {
  lab start $L 1 server --config $D/1/config.yaml --write-kubeconfig $D/kc "$@"
  within 40 k get --raw /readyz || broken "the migrated server does not start: $(tail -n 1 $D/1.log)"
}
