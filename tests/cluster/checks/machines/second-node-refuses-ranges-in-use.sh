#!/usr/bin/env bash
# A second node in the network of another refuses the ranges of that node, and names its data directory. The advice works.
# Restarts, other ranges, other network namespaces and servers without a node are not refused.
. "$CHECKS/lib.sh"
# beside HOST I ARGUMENTS...: starts skiff on the host, with the data directory, log and PID file of host I.
beside() {
  local flags=(--data-dir "$D/$2" --node-name "n$2" --kubelet-port "1026$2")
  [ "$3" = agent ] || flags+=(--https-listen-port "645$2" --write-kubeconfig "$D/kc$2")
  : >"$D/$2.log"
  # shellcheck disable=SC2016 # The inner shell expands them.
  on "$1" sh -c 'echo $$ >"$0"; exec skiff "$@"' "$D/$2.pid" "${@:3}" "${flags[@]}" >>"$D/$2.log" 2>&1 </dev/null &
}
# outcome I: "ready", or the data directory that the refusal names.
outcome() {
  within 60 "grep 'server is ready' $D/$1.log || { [ -s $D/$1.log ] && ! alive $1; }"
  sed -n 's/.*server is ready.*/ready/p; s/.*is in use .* data directory \([^ ]*\) has.*/\1/p' "$D/$1.log"
}
network() { on 1 ip -o link show type bridge | cut -d : -f 2; on 1 nft list tables; }
remove() { on "$1" skiff killall --data-dir "$D/$2" >/dev/null || broken "killall fails"; rm -rf "${D:?}/$2"; }

up; lab hosts "$L" 3; before=$(network)
beside 1 2 agent --server "$API" --token "$TOKEN"; is "an agent" "$D/1" "$(outcome 2)"
beside 1 3 server --server "$API" --token "$TOKEN"; is "a joining server" "$D/1" "$(outcome 3)"
is "the nodes" node/n1 "$(k get nodes -o name)"
is "the members" n1 "$(on 1 skiff member status | grep -ow 'n[0-9]' | sort -u)"
is "the bridges and tables" "$before" "$(network)"
remove 1 2; remove 1 3

is "skiff check" "error: .* $D/1 .*" "$(on 1 skiff check server --data-dir "$D/2" 2>&1 | grep 'the range')"
is "skiff check of the first node" '' "$(on 1 skiff check server --data-dir "$D/1/" 2>&1 | grep 'the range')"
beside 1 2 server; is "a new cluster" "$D/1" "$(outcome 2)"
beside 1 3 server --disable-agent; is "a server without a node" ready "$(outcome 3)"; remove 1 3

lab stop "$L" 1
beside 1 2 server; is "beside a stopped node" "$D/1" "$(outcome 2)"
rm "/run/skiff-$(host_id 1)/ranges.json" || broken
beside 1 2 server; is "beside a node without a record, as of 0.4.0" "$D/1" "$(outcome 2)"
beside 1 2 server --cluster-cidr 10.52.0.0/16 --service-cidr 10.53.0.0/16; is "other ranges" ready "$(outcome 2)"
is "their route" yes "$(works 'on 1 ip route | grep ^10.53.0.0/16')"
: >"$D/1.log"; lab start "$L" 1; is "a restart of the first node" ready "$(outcome 1)"
lab stop "$L" 2; beside 1 2 server; is "a restart without the other ranges" "$D/1" "$(outcome 2)"
rm "/run/skiff-$(host_id 2)/ranges.json" || broken
beside 1 2 server; is "an upgrade from 0.4.0 without the other ranges" "$D/1" "$(outcome 2)"
rm -rf "$D/2/server"; beside 1 2 server; is "a new cluster in the same directory" "$D/1" "$(outcome 2)"
remove 1 2

beside 2 2 server; beside 2 3 server
is "two at once in another namespace" "ready $D/2|$D/3 ready" "$(outcome 2) $(outcome 3)"
if alive 2; then winner=2 loser=3; else winner=3 loser=2; fi
remove 2 $winner; beside 2 $loser server; is "after killall" ready "$(outcome $loser)"
remove 2 $loser
tally
