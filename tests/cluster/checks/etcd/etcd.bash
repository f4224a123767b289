# shellcheck shell=bash
# An etcd on host 0, and servers without a node that keep their state in it.
etcd=http://198.18.0.254:2379
revision() { on 0 curl -sf $etcd/v3/kv/range -d '{"key": "AA=="}' | jq -er .header.revision; }
start_etcd() {
  # shellcheck disable=SC2016 # The inner shell expands them.
  background 0 sh -c 'echo $$ >"$0"; exec "$@"' $D/etcd.pid etcd --data-dir $D/etcd --listen-client-urls $etcd --advertise-client-urls $etcd
  within 20 revision || broken "etcd does not start"
}
start() { lab start $L "$@"; within 20 "[ \$(API=https://198.18.0.$1:6443 admin /readyz) = 200 ]"; }
# shellcheck disable=SC2034 # The checks use it.
server=(server --disable-agent --datastore-endpoint "$etcd")
