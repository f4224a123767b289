#!/usr/bin/env bash
# A pod that fills the share of all pods is killed even while skiff and containerd cannot run, and is reported as evicted
# afterwards. Its neighbours stay, although one has a lower priority. On a quiet node, the watchdog sleeps.
. "$CHECKS/lib.sh"
total=$(awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo)
up 1 --system-reserved memory=$((total - 300))Mi --kube-reserved memory=0
watchdog() { pgrep -P "$(pid)" -x skiff-watchdog; }
k create priorityclass low --value -5 >/dev/null
mkdir $D/signal
pod small '' 'priorityClassName: low, volumes: [{name: kept, emptyDir: {medium: Memory}}]' 'volumeMounts: [{name: kept, mountPath: /kept}]'
# One volume holds only what is allocatable, which is less than the limit of all pods.
pod greedy 'until [ -e /signal/go ]; do sleep 0.2; done; cat /dev/zero >/cache/file; cat /dev/zero >/more/file; exec sleep 1d' \
  "volumes: [{name: v, emptyDir: {medium: Memory}}, {name: w, emptyDir: {medium: Memory}}, {name: s, hostPath: {path: $D/signal}}]" \
  'volumeMounts: [{name: v, mountPath: /cache}, {name: w, mountPath: /more}, {name: s, mountPath: /signal}]'
running pod/small pod/greedy
processes() { pod_processes $1 | wc -l; }
greedy=$(field pod/greedy .metadata.uid)
[ "$(processes $greedy)" -gt 0 ] || broken "the pod's cgroup is not found"

switches() { awk '/^voluntary_ctxt_switches/ { n += $2 } END { print n }' /proc/$(watchdog)/task/*/status; }
sleeps() { local before; before=$(switches); sleep 5; [ "$(switches)" = "$before" ]; }
is "the watchdog sleeps" yes "$(works sleeps)"
is "its locked memory" '[1-9][0-9]*' "$(awk '$1 == "Locked:" { print $2 }' /proc/$(watchdog)/smaps_rollup)"

first=$(watchdog); kill -9 $first
within 30 '[ "$(watchdog)" != "$first" ] && watchdog' || wrong "a killed watchdog is not replaced"
is "the new watchdog sleeps" yes "$(works sleeps)"

daemons="$(pid) $(cat "/run/skiff-$(host_id 1)/containerd/skiff.pid")"
kill -STOP $daemons; touch $D/signal/go
is "the greedy pod's processes are gone" yes "$(within 30 '[ "$(processes $greedy)" = 0 ]' && echo yes)"
sleep 3; kill -CONT "$(pid)"
is "its volume is freed without containerd" yes "$(within 20 '! grep "$greedy/volumes/kubernetes.io~empty-dir" /proc/self/mounts' && echo yes)"
is "the neighbour's volume" 1 "$(grep -c 'kubernetes.io~empty-dir/kept ' /proc/self/mounts)"
kill -CONT $daemons
within 60 '[ "$(field pod/greedy .status.phase)" = Failed ]'
is "its end" "Evicted The node was low on resource: memory.*" "$(field pod/greedy .status.reason) $(field pod/greedy .status.message)"
sleep 12
is "the neighbour" "Running 0" "$(field pod/small .status.phase) $(field pod/small '.status.containerStatuses[0].restartCount')"

last=$(watchdog); lab stop $L 1 KILL
is "the watchdog ends with skiff" yes "$(works "! grep -qs '^State:.[RSD]' /proc/$last/status")"
tally
