#!/usr/bin/env bash
# skiff is stopped on an agent, its containers run on, and its Node is deleted. The refused agent stops them before it exits.
# Refusals that say nothing about its pods stop nothing: those of a second process, of a mistyped name and of a faulty request.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
up 2; counted old
apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: tidy}, spec: {nodeName: n2, volumes: [{name: state, hostPath: {path: $D/state}}],
  containers: [{name: c, image: 'busybox:lab', volumeMounts: [{name: state, mountPath: /state}],
    command: [sh, -c, 'trap \"sleep 1; touch /state/flushed; exit\" TERM; while true; do sleep 0.3; done']}]}}"
running pod/tidy; ip=$(field pod/old .status.podIP)
page() { on 2 curl -sf -m $((5 * SLOWDOWN)) $ip; }
refusal() { on 2 timeout $((60 * SLOWDOWN)) skiff agent --server $API --data-dir $D/2 "$@" 2>&1 | tail -n 1; }
copy() { find $D/2/agent -name offline-copy -printf %f; }
within 30 '[ -n "$(copy)" ]' || broken "no offline copy"

is "a second process" '.*is running already.*' "$(refusal --node-name n2)"
is "the pod after it, and the copy" "page offline-copy" "$(page) $(copy)"
lab stop $L 2
is "a mistyped name" '.*belongs to a server.*' "$(refusal --node-name n1 --token $AGENT_TOKEN)"
is "a faulty request" '.*too many addresses, or the password is too long.*' "$(
  cp $D/2/agent/node-password $D/password; printf 'a%.0s' {1..5000} >$D/2/agent/node-password
  refusal --node-name n2; cp $D/password $D/2/agent/node-password)"
is "the pod after them, and the copy" "page offline-copy" "$(page) $(copy)"

{ k delete node n2 && k delete pod old tidy --force; } >/dev/null 2>&1 || broken "cannot retire the agent"
within 60 '! k -n kube-system get secret -o name | grep n2'
is "the deleted agent" '.*was deleted or replaced.*' "$(refusal --node-name n2)"
is "its containers" '' "$(processes_with 2 httpd)$(on 2 ip -o link show type veth | grep -v eth0)"
is "its copy" '' "$(copy)"
is "the grace period of a container" flushed "$(find $D/state -name flushed -printf %f)"

lab start $L 2; within 60 ready n2 || wrong "the agent does not join again with its token"
counted new
tally
