#!/usr/bin/env bash
# An agent whose Node was deleted and whose token is no longer valid starts no new pods, also if its uplink comes up after it has booted.
. "$CHECKS/lib.sh"
. $CHECKS/offline/agent.bash
lab hosts $L 2; up 1; bootstrap=abcdef.0123456789abcdef
on 1 skiff token create $bootstrap >/dev/null || broken "no token"
lab start $L 2 agent --server $API --token $bootstrap; within 30 ready n2 || broken "the agent does not join"
counted old; sleep 3; power_off 2
{ k delete node n2 && k delete pod old --force && on 1 skiff token delete abcdef; } >/dev/null 2>&1 || broken "cannot retire the agent"
lab hosts $L 2; on 2 ip route add unreachable 198.18.0.1; lab start $L 2
within 30 "[ \$(starts old) -gt 1 ]" || broken "the agent does not start offline"
on 2 ip route del unreachable 198.18.0.1
within 25 ready n2 || right "the Node stays deleted"
pod new '' 'nodeSelector: {kubernetes.io/hostname: n2}'
k wait --for condition=Ready --timeout 20s pod/new >/dev/null 2>&1 || right "the agent starts no new pod"
problems=$(on 1 skiff status --data-dir $D/1 -o json | jq -c '[.problems[].reason]')
lab stop $L 2; lab start $L 2; sleep 3
wrong "the deleted Node is Ready and runs a new pod; problems in skiff status: $problems; after a restart: $(tail -n 1 $D/2.log | cut -c1-160)"
