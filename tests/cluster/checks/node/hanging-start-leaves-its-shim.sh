#!/usr/bin/env bash
# A pod whose start hangs in a shared stock shim gets one of its own. Its neighbour keeps running and answers again.
. "$CHECKS/lib.sh"
shims() { local p; for p in $(ip netns pids lab-$L-1); do grep -sx containerd-shim /proc/$p/comm; done | wc -l; }

export SKIFF_RUNTIME_SHIM=stock
up 1
pod neighbour; running pod/neighbour
# runc and crun read /etc/passwd while they create a container.
pod stuck '' "volumes: [{name: v, emptyDir: {}}],
  initContainers: [{name: i, image: 'busybox:lab', command: [mkfifo, /v/pipe], volumeMounts: [{name: v, mountPath: /v}]}]" \
  'volumeMounts: [{name: v, mountPath: /etc/passwd, subPath: pipe}]'

within 90 'warnings | grep -q "^stuck .*shim of its own"' || wrong "the start is not aborted"
within 60 '[ "$(shims)" = 2 ]' || wrong "the pod gets no shim of its own"
is "exec" works "$(timeout 30 lab k $L exec neighbour -- echo works)"
is "restarts of the neighbour" 0 "$(field pod/neighbour '.status.containerStatuses[0].restartCount')"; tally
