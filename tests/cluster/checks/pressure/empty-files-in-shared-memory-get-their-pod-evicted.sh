#!/usr/bin/env bash
# A pod fills the share of all pods with empty files in /dev/shm, whose size does not limit their inodes.
. "$CHECKS/lib.sh"
total=$(awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo)
up 1 --system-reserved memory=$((total - 200))Mi --kube-reserved memory=0
mkdir $D/signal
pod small
pod greedy 'until [ -e /signal/go ]; do sleep 1; done; cd /dev/shm; seq 999999 | xargs touch; exec sleep 1d' \
  "volumes: [{name: s, hostPath: {path: $D/signal}}]" 'resources: {requests: {memory: 32Mi}}, volumeMounts: [{name: s, mountPath: /signal}]'
running pod/small pod/greedy; touch $D/signal/go
within 90 '[ "$(field pod/greedy .status.reason)" = Evicted ]'
is "the greedy pod" Evicted "$(field pod/greedy .status.reason)"
is "the neighbour's restarts" 0 "$(field pod/small '.status.containerStatuses[0].restartCount')"
tally
