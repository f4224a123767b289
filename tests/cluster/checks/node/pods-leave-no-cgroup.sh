#!/usr/bin/env bash
# A pod leaves no cgroup in any hierarchy, also not in the v2 hierarchy of a hybrid machine. Nor does the node after `skiff killall`.
. "$CHECKS/lib.sh"
up
cgroups() { find /sys/fs/cgroup -type d -name "$1" -prune 2>/dev/null; }
of_pod() { cgroups "*pod${1//-/?}*"; }
pod first; pod second; running pod/first pod/second
first=$(field pod/first .metadata.uid); dirs=$(of_pod $first)
[ -n "$dirs" ] || broken "the pod's cgroup is not found"

k delete pod first >/dev/null
is "a deleted pod leaves none" yes "$(works '[ -z "$(of_pod $first)" ]')"

# Earlier versions have left them in one hierarchy. The sweep runs at the start.
lab stop $L 1; mkdir "$(grep -m 1 /unified/ <<<"$dirs" || head -n 1 <<<"$dirs")"; lab start $L 1
is "the sweep removes an old one" yes "$(works '[ -z "$(of_pod $first)" ]')"

lab stop $L 1; on 1 env SKIFF_DATA_DIR=$D/1 skiff killall >/dev/null || broken "skiff killall fails"
is "what skiff killall leaves" "" "$(cgroups "kubepods?$(host_id 1)*")"
tally
