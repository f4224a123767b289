# A site of several machines, each with a stand-in for its watchdog. Sourced after lib.sh.

admin_host=1   # k and status use this server
k() { on $admin_host "${KUBECTL:-kubectl}" --cache-dir $D/cache --kubeconfig $D/kc$admin_host "$@"; }
problems() { on $admin_host skiff status --data-dir $D/$admin_host -o json | jq -r '.problems[] | [.[] | strings] | join(" ")'; }
members() { on $admin_host skiff member list --kubeconfig $D/kc$admin_host 2>/dev/null; }
leader() { members | awk '/leader/ { print substr($1, 2) }'; }

cable() { ip -n lab-$L-0 link set h$1 $2; }   # cable HOST up|down
# The cable goes first, since a machine without power closes no connections.
pull_plug() { cable $1 down; printf V >$D/watchdog$1; power_off $1; printf V >$D/watchdog$1; }
boot() { lab hosts $L $1; lab start $L $1; }
resets() { cat $D/resets 2>/dev/null | xargs; }

# It takes the host's power away when it is not fed for 8 s.
watchdog() {
  local byte last=V
  while true; do
    if read -r -t 8 -N 1 byte; then last=$byte; elif [ $last != V ]; then pull_plug $1; echo n$1 >>$D/resets; fi
  done <>$D/watchdog$1
}

# machines 'ROLE...' [server flags]: starts a server, agent or witness on each host. The first is a server.
machines() {
  local role i=0 votes=0
  for role in $1; do
    i=$((i + 1)); lab hosts $L $i; mkfifo $D/watchdog$i
    (trap - EXIT; watchdog $i) >/dev/null 2>&1 & disown
    local flags=(--token "$TOKEN" --watchdog-device "$D/watchdog$i"); [ $i = 1 ] || flags+=(--server "$API")
    case $role in
    agent) lab start $L $i agent "${flags[@]}" ;;
    server) lab start $L $i server "${flags[@]}" --write-kubeconfig $D/kc$i "${@:2}" ;;
    witness) lab start $L $i server --witness "${flags[@]}" "${@:2}" ;;
    esac
    [ $role = agent ] || votes=$((votes + 1))
    [ $role = witness ] || within 90 ready n$i || broken "n$i is not Ready: $(tail -n 1 $D/$i.log)"
  done
  within 60 "[ \$(members | grep -cE 'voter|leader|witness') = $votes ]" || broken "not $votes votes"
}

# workload KIND NAME HOST [FIELDS OF THE POD] [REPLICAS]: its pods prefer that host, and serve HTTP behind the Service NAME.
workload() {
  local host="{key: kubernetes.io/hostname, operator: In, values: [n$3]}"
  apply <<<"{apiVersion: apps/v1, kind: $1, metadata: {name: $2}, spec: {replicas: ${5:-1}, selector: {matchLabels: {app: $2}},
    template: {metadata: {labels: {app: $2}}, spec: {terminationGracePeriodSeconds: ${GRACE_SECS:-1}, nodeSelector: {kubernetes.io/os: linux},
      containers: [{name: c, image: 'busybox:lab', command: [sh, -c, 'hostname >/index.html; httpd -h /; touch /is-$2; exec tail -f /is-$2']}],
      affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: {matchExpressions: [$host]}}]}},
      ${4:-}}}}}"
  k create service clusterip $2 --tcp 80 >/dev/null
  within 90 "[ \$(places $2 | wc -w) = ${5:-1} ] && processes $2" || broken "$2 does not start"
}
# spread NAME: the field of a pod that puts one replica on each node.
spread() { echo "topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: $1}}}]"; }
# places NAME: the nodes of its ready pods.
places() {
  k get pods -l app=$1 -o json | jq -r '.items[] | select(.metadata.deletionTimestamp == null and any(.status.conditions[]?; .type == "Ready" and .status == "True"))
    | .spec.nodeName' | sort | xargs
}
processes() { pgrep -fx "tail -f /is-$1"; }
# never_twice NAME: from now on, `doubles` prints the moments at which two processes of the workload ran.
never_twice() { (trap - EXIT; while sleep 0.2; do [ "$(processes $1 | wc -l)" -lt 2 ] || date +%T; done) >>$D/doubles 2>/dev/null & disown; }
doubles() { head -n 3 $D/doubles; }

lease() { field node/n$1 '.metadata.annotations.failover\.skiff\.io/lease' | jq -r '[.state, .pods[]] | join(" ")'; }
has_lease() { [ "$(lease $1)" = "$2" ]; }
taints() { field node/n$1 '.spec.taints[*].key'; }
