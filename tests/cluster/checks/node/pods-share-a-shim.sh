#!/usr/bin/env bash
# Pods share a shim, whatever their annotations say. They outlive its first pod and return if it is killed.
# `--pods-per-shim 1` gives each new pod its own.
. "$CHECKS/lib.sh"
container() { field pod/$1 '.status.containerStatuses[0].containerID'; }
shim() {   # the parent of the pod's container
  local id; id=$(container $1)
  awk '$1 == "PPid:" { print $2 }' "/proc/$(cat /run/skiff-$(host_id 1)/containerd/io.containerd.runtime.v2.task/k8s.io/${id#*//}/init.pid)/status"
}
shims() { local p; for p in "$@"; do shim $p; done | sort -u | wc -l; }
replaced() { [ "$(container $1)" != "$2" ] && k exec $1 -- true; }
chooser() {
  apply <<<"{apiVersion: v1, kind: Pod, metadata: {name: $1, annotations: {io.containerd.runc.v2.group: mine}},
    spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d]}]}}"
}

up 1
pod first; running pod/first
chooser second; pod job 'until [ -e /go ]; do sleep 1; done; echo finished; exit 7' 'restartPolicy: Never'; running pod/second pod/job
is "shims of three pods" 1 "$(shims first second job)"

k delete pod first >/dev/null
pod late; running pod/late
is "shims after the first pod has gone" 1 "$(shims second job late)"
is "exec" works "$(k exec second -- echo works)"
k exec job -- touch /go; within 60 '[ "$(field pod/job .status.phase)" = Failed ]'
is "exit code" 7 "$(field pod/job '.status.containerStatuses[0].state.terminated.exitCode')"
is "log" finished "$(k logs job)"

second=$(container second); late=$(container late); victim=$(shim second)
grep -qs "/run/skiff-$(host_id 1)/" "/proc/$victim/cmdline" && kill -9 "$victim" || broken "no shim of this lab"
within 120 replaced second "$second" && within 120 replaced late "$late" || wrong "the pods of a killed shim do not return"

second=$(container second)
lab stop $L 1; lab start $L 1 $(cat $D/1.args) --pods-per-shim 1; within 60 k get nodes || broken
chooser one; chooser two; running pod/one pod/two
is "shims with --pods-per-shim 1" 3 "$(shims second one two)"
is "a running container" "$second" "$(container second)"; tally
