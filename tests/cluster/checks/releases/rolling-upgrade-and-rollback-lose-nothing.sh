#!/usr/bin/env bash
# Three servers and an agent are upgraded one by one from the previous release, SKIFF_OLD_BINARY, and are then rolled back.
# In each mix of versions, every server takes writes, and reaches the pods of every node. No acknowledged write is lost,
# no container restarts, and no request to a Service fails.
. "$CHECKS/lib.sh"
. "$CHECKS/servers/servers.bash"
[ -x "${SKIFF_OLD_BINARY:-}" ] || skipped "set SKIFF_OLD_BINARY to the previous release"
OLD=$(realpath "$SKIFF_OLD_BINARY"); NEW=$SKIFF_BIN

export SKIFF_BIN=$OLD
up 1 --secrets-encryption; ln -s kc $D/kc1; lab hosts $L 4
for i in 2 3; do server $i --agent-token $AGENT_TOKEN --secrets-encryption; done
lab start $L 4 agent --server $API --token $AGENT_TOKEN
within 120 '[ $(voters | wc -w) = 3 ] && ready n2 && ready n3 && ready n4' || broken "no cluster"

for i in 1 2 3 4; do pod web$i 'echo page >/www/index.html; exec httpd -f -h /www' "nodeName: n$i"; done
k label pods --all role=web >/dev/null; running pods --all
apply <<<'{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {role: web}, ports: [{port: 80}]}}'
service=$(field service/web .spec.clusterIP)
# One client is on a server, and one on the agent.
for host in 1 4; do
  for ip in $(field pods '.items[*].status.podIP') $service; do within 60 on $host curl -sf -m 2 $ip || broken "n$host does not reach $ip"; done
  background $host python3 $here/load.py fetch $service $D/fetched-$host
done
admin /readyz >/dev/null; touch $D/written
background 0 python3 $here/load.py write $D/admin.pem $D/written

containers() { field pods '.items[*].status.containerStatuses[*]["containerID", "restartCount"]' -l role=web; }
writes_through() { grep -c "^n$1 " $D/written; }
version_of() { "$1" --version | awk 'NR == 1 { print $2 }'; }
before=$(containers)

# replace HOST BINARY: restarts skiff, and waits until the cluster works with it.
replace() {
  local i step; step="n$1 has gone to $(version_of "$2")"
  lab stop $L $1; SKIFF_BIN=$2 lab start $L $1
  within 90 "[ \"\$(field node/n$1 .status.nodeInfo.kubeletVersion)\" = $(version_of "$2") ] && ready n$1" ||
    wrong "the node is not ready after $step: $(tail -n 1 $D/$1.log)"

  for i in 1 2 3; do
    within 90 "[ \$(writes_through $i) -gt $(($(writes_through $i) + 3)) ]" || wrong "n$i takes no writes after $step"
    within 90 at $i exec web$1 -- true || wrong "n$i does not reach web$1 after $step"
  done
  if [ $1 != 4 ]; then
    for i in 1 2 3 4; do within 90 at $1 exec web$i -- true || wrong "n$1 does not reach web$i after $step"; done
  fi
}

# judge PHASE: the controllers, the scheduler and all nodes run new pods, and nothing has been lost.
judge() {
  local i
  apply <<<"{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: $1}, spec: {selector: {matchLabels: {app: $1}}, template: {
    metadata: {labels: {app: $1}}, spec: {containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d]}]}}}}"
  is "new pods after the $1" yes "$(works "[ \"\$(field daemonset/$1 .status.numberReady)\" = 4 ]")"
  k create secret generic $1 --from-literal word=$1 >/dev/null

  cut -d ' ' -f 2 $D/written | sort >$D/acknowledged
  for i in 1 2 3; do
    at $i get --raw /api/v1/namespaces/default/configmaps | jq -r '.items[].data.name // empty' | sort >$D/stored
    is "writes that n$i lacks after the $1" 0 "$(comm -23 $D/acknowledged $D/stored | wc -l)"
    is "the Secret of the upgrade at n$i after the $1" upgrade "$(at $i get secret upgrade -o 'jsonpath={.data.word}' | base64 -d)"
  done
  is "the containers after the $1" "$before" "$(containers)"
  is "failed requests to the Service after the $1" '' "$(grep -v '^ok$' $D/fetched-? | head -n 3)"
}

# The order is that of the manual: no agent is newer than a server.
for host in 1 2 3 4; do replace $host "$NEW"; done
judge upgrade
for host in 4 3 2 1; do replace $host "$OLD"; done
judge rollback

for host in 1 4; do is "the client on n$host has run" 1 $(($(grep -c '^ok$' $D/fetched-$host) > 20)); done
echo "$(wc -l <$D/acknowledged) writes, $(cat $D/fetched-? | wc -l) requests to the Service"
tally
