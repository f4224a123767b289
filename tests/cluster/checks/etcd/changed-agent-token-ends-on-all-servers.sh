#!/usr/bin/env bash
# With the state in etcd, one server gets a new --agent-token. The old one ends on the other server too, although its flag still has it.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
new='another-token-another-token'
lab hosts $L 2; start_etcd
start 1 "${server[@]}" --token $TOKEN --agent-token $AGENT_TOKEN --write-kubeconfig $D/kc || broken "n1 does not start"
start 2 "${server[@]}" --token $TOKEN --agent-token $AGENT_TOKEN --write-kubeconfig $D/kc2 || broken "n2 does not start"
answers() { local i; for i in 1 2; do API=https://198.18.0.$i:6443 join $1$i $2; echo; done | xargs; }
lab stop $L 2; sed -i "s/$AGENT_TOKEN/$new/" $D/2.args; start 2 || broken "n2 does not start again"
is "the new token is accepted by both" yes "$(works "[ \"\$(answers a $new)\" = '200 200' ]")"
is "the old token" '401 401' "$(answers b $AGENT_TOKEN)"

lab stop $L 1; start 1 || broken "n1 does not start again"
is "the old token after a start with the stale flag" '401 401' "$(answers c $AGENT_TOKEN)"
is "the token in n1's file" yes "$(works grep -q $new $D/1/server/agent-token)"
is "the status of n1" '.*AgentTokenRetired.*' "$(on 1 skiff status --kubeconfig $D/kc -o json | jq -c '[.problems[].reason]')"
tally
