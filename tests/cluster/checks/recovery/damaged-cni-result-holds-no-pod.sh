#!/usr/bin/env bash
# A disk that is full when a pod starts leaves an empty file in containerd's cache of CNI results. The pod can still be
# deleted, and its sandbox and interface go with it.
. "$CHECKS/lib.sh"
# The embedded containerd keeps its results in memory.
up 1 --runtime-source host
crictl() { on 1 env SKIFF_DATA_DIR="$D/1" skiff crictl "$@"; }
veths() { on 1 ip -o link show type veth | wc -l; }

before=$(veths)
pod victim; running pod/victim
sandbox=$(crictl pods -q --name victim)
cached=$(on 1 sh -c "ls /var/lib/cni/results/*-$sandbox*-eth0") || broken "containerd keeps no result for $sandbox"
on 1 truncate -s 0 "$cached"

k delete pod victim --wait=false >/dev/null
within 40 '[ -z "$(crictl pods -q --name victim)" ]' || wrong "the sandbox stays"
is "the pod" "" "$(k get pods -o name)"
is "interfaces" "$before" "$(veths)"
tally
