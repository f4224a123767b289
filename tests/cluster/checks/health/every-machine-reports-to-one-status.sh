#!/usr/bin/env bash
# `skiff status` on one server shows nothing for a healthy cluster. It shows what another server, a witness and an agent cannot do, and
# nothing again after the cure.
. "$CHECKS/lib.sh"
. "$CHECKS/failover/site.bash"
mkdir -p $D/3; mount -t tmpfs -o size=400m disk $D/3
machines 'server server witness agent'
# The machine that runs the checks may have a full disk of its own, and a slow machine may not examine everything in time.
found() {
  on $1 skiff status --data-dir $D/$1 -o json | jq -r '.problems[] | "\(.subject):\(if .cause == "" then .reason else .cause end)"' |
    grep -vE '^(|.*n[24]):DiskAlmostFull|NotExamined' | sort | xargs
}
shows() { LAB_POLL_SECS=3 within 150 '[ "$(found '$1')" = "'"$2"'" ]'; is "$3" "$2" "$(found $1)"; }   # shows HOST PROBLEMS CASE
shows 1 '' "a healthy cluster"

echo 'kind: [' >$D/2/agent/pod-manifests/typo.yaml
fallocate -l $(($(df -B1 --output=avail $D/3 | tail -n 1) - 40000000)) $D/3/filler
echo 'no archive' >$D/4/agent/images/cut.tar
lab stop $L 4
background 4 sh -c "echo \$\$ >$D/other.pid; exec python3 -m http.server -b :: -d $D/bin 10250"
within 60 on 4 curl -s -m 5 http://127.0.0.1:10250 || broken "the other program does not listen"
lab start $L 4

of_agent='node/n4:ImagesNotImported node/n4:TaskKeepsFailing'
shows 1 "$of_agent server/n2:StaticPodIgnored server/n3:DiskAlmostFull" "the status of a server"
is "the cause" '.*on node n4.*kubelet server.*10250.*' "$(problems | grep TaskKeepsFailing)"
is "the status of the agent" "$of_agent" "$(found 4)"

rm $D/2/agent/pod-manifests/typo.yaml $D/3/filler $D/4/agent/images/cut.tar; kill "$(cat $D/other.pid)"
shows 1 '' "the status after the cure"

lab stop $L 2; printf '%s\n' --event-ttl 2h >>$D/2.args; lab start $L 2
is "a setting on one server" yes "$(works 'problems | grep "SettingsDiffer.*n1 differs from n2 in --event-ttl"')"
tally
