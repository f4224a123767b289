#!/usr/bin/env bash
# Without free memory a pod waits instead of failing, its status, an Event and `skiff status` say why, and it starts
# when there is room. A container that has exited is restarted even then.
. "$CHECKS/lib.sh"
# Only this check's mount namespace sees the file. Both amounts have the same length, so no reader finds it cut short.
available() { sed "s/^MemAvailable:.*/MemAvailable: $(printf %9d $(($1 * 1024))) kB/" $D/real 1<>$D/meminfo; }
container() { field pod/$1 ".status.containerStatuses[0].$2"; }
reported() { on 1 skiff status --data-dir $D/1 2>&1 | grep -q 'pods wait for memory'; }

printf 'MemTotal: 1048576 kB\n' >$D/real; grep -v ^MemTotal: /proc/meminfo >>$D/real
available 800; mount --bind $D/meminfo /proc/meminfo || broken "cannot mount"
up 1
pod old 'until [ -e /go ]; do sleep 1; done'; running pod/old

# Just above the eviction threshold of 100Mi.
available 102; pod new '' 'restartPolicy: Never'
within 60 '[ "$(container new state.waiting.reason)" = WaitingForMemory ]' || wrong "the pod does not wait for memory"
within 60 'warnings | grep -q "^new WaitingForMemory:"' || wrong "no Event"
within 60 reported || wrong "skiff status does not say why"
k exec old -- touch /go
within 90 '[ "$(container old restartCount)" = 1 ]' || wrong "the container of a running pod is not restarted"

available 800
within 90 '[ "$(field pod/new .status.phase)" = Running ]' || wrong "the pod does not start when there is room"
is "restarts of the pod that waited" 0 "$(container new restartCount)"
within 60 '! reported' || wrong "skiff status still reports waiting pods"
tally
