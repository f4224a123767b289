# Clusters of several servers. Each server writes its own kubeconfig.

server() { lab start $L $1 server --server $API --token $TOKEN --write-kubeconfig $D/kc$1 "${@:2}"; }   # server HOST [flags] joins n1.
at() { on $1 kubectl --cache-dir $D/cache --request-timeout 8s --kubeconfig $D/kc$1 "${@:2}"; }           # at HOST kubectl-arguments
voters() { on 1 skiff member list --kubeconfig $D/kc 2>/dev/null | awk '/voter|leader/ { print $1 }' | sort | xargs; }
# servers COUNT [flags]: n1 founds a cluster without nodes, and the others join it.
servers() {
  up 1 --disable-agent "${@:2}"; lab hosts $L $1
  local i; for i in $(seq 2 $1); do server $i --disable-agent "${@:2}"; done
  within 60 "[ \$(voters | wc -w) = $1 ]" || broken "not $1 voters"
}
