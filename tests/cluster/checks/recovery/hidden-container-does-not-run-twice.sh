#!/usr/bin/env bash
# A containerd that starts on a full disk hides its containers. Each of them ends before its replacement starts.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at "$D/1/agent/containerd" ext4 256M -m 0
up
# A critical pod is not evicted. Its second container starts after the first, and must leave that one alone.
apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: db}, spec: {priorityClassName: system-node-critical, terminationGracePeriodSeconds: 0,
  containers: [{name: server, image: 'busybox:lab', command: [httpd, -f]}, {name: writer, image: 'busybox:lab', command: [sleep, 1d]}]}}"
running pod/db
uid=$(field pod/db .metadata.uid)
restarts() { field pod/db '.status.containerStatuses[*].restartCount'; }
programs() { pod_processes "$uid" | while read -r p; do cat "/proc/$p/comm"; done | sort | xargs; }
is "restarts without a fault" "0 0" "$(restarts)"

# Large writes alone leave some blocks free.
for size in 1M 4K; do dd if=/dev/zero of="$D/1/agent/containerd/filler-$size" bs=$size oflag=direct 2>/dev/null; done
kill -9 "$(cat "/run/skiff-$(host_id 1)/containerd/skiff.pid")"
within 60 '[[ $(field pod/db .status.containerStatuses) = *ContainerStatusUnknown* ]]' || broken "containerd hides no container"
rm "$D"/1/agent/containerd/filler-*

is "the pod is ready again" yes "$(works k wait --for condition=Ready --timeout 1s pod/db)"
is "its processes" "httpd pause sleep" "$(programs)"
is "the log names the cause" yes "$(works "grep -a 'the runtime has lost' $D/1.log")"
k delete pod db >/dev/null
is "all processes end with the pod" yes "$(works '[ -z "$(programs)" ]')"
tally
