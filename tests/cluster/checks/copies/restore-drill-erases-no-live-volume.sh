#!/usr/bin/env bash
# A restore is tried on a spare machine while the cluster runs, without --drill. The copy reaches no agent, since these still belong to
# the first server. When that one is lost and the copy gets its address, the agents return.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 2; lab hosts $L 3
filled db n2 precious; live=$(directory_of db)/note; web default web n2
must volume backup db; must on 1 skiff snapshot save --kubeconfig $D/kc

copy() { host=3 LAB_KUBECONFIG=$D/kc3 "$@"; }
# Counts what the spare machine sends to the cluster's machines, with or without a tunnel between pods.
must on 3 nft -f - <<<'table inet watch { chain out { type filter hook postrouting priority 0; ip daddr { 198.18.0.1, 198.18.0.2 } counter; }; }'
sent() { on 3 nft list table inet watch | grep -o 'packets [0-9]*'; }
must on 3 skiff restore --step snapshot --token $TOKEN --data-dir $D/3 --node-name n3 "${DESTINATION[@]}"
lab start $L 3 server --write-kubeconfig $D/kc3 --token $TOKEN "${DESTINATION[@]}" --volume-backup-schedule-cron never
copy must on 3 timeout $((100 * SLOWDOWN)) skiff restore --step volumes --data-dir $D/3 --node-name n3 --kubeconfig $D/kc3

is "logs of a live pod" '.*has not connected.*' "$(copy k logs web 2>&1)"
is "exec in it" fails "$(outcome copy k exec web -- true)"
is "a proxied request to it" fails "$(outcome copy k get --raw /api/v1/namespaces/default/pods/web/proxy/)"
is "the copy's routes to its network" '' "$(on 3 ip route show $(field node/n2 .spec.podCIDR))"
is "deleting the record of the restore" fails "$(outcome copy k -n kube-system delete configmap skiff-incarnations)"
is "changing it" fails "$(outcome copy k -n kube-system annotate configmap skiff-incarnations skiff.io/incarnations-)"

copy must k delete pvc db --wait=false
await "the attempt to erase the volume" "copy warnings | grep $(field pvc/db .spec.volumeName)"
is "the live volume" precious "$(cat $live)"
is "what the copy has sent" 'packets 0' "$(sent)"

power_off 1; must on 3 ip address add 198.18.0.1/24 dev eth0
lab stop $L 3; lab start $L 3 server --write-kubeconfig $D/kc3 --token $TOKEN --tls-san 198.18.0.1
await "the agent" 'copy k get --raw /api/v1/nodes/n2/proxy/healthz' 150
await "the route to its pods" "on 3 ip route show \$(copy field node/n2 .spec.podCIDR) | grep ."
tally
