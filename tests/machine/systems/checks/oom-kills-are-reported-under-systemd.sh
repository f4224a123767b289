#!/usr/bin/env bash
# With systemd's cgroup driver, each OOM kill is reported as OOMKilled by skiff's shim, with runc and with crun, although systemd
# removes the container's scope at once. One killed process ends the whole container. Another SIGKILL is no OOM kill.
. "$CHECKS/lib.sh"
. $CHECKS/pressure/runtime.bash
use_own_shim; up
ended() { field pod/$1 '.status.containerStatuses[0].state.terminated["reason", "exitCode"]'; }

for runtime in runc crun; do
  apply <<<"{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: $runtime}, handler: $runtime}"
  limited() { pod $runtime-$1 "${2:-}" "runtimeClassName: $runtime, restartPolicy: Never" 'resources: {limits: {memory: 24Mi}}'; }

  limited killed; running pod/$runtime-killed
  process=$(pod_processes $(field pod/$runtime-killed .metadata.uid) | tail -n 1)
  grep -q 'cri-containerd-.*\.scope' /proc/$process/cgroup || broken "the container is in no scope of systemd"
  kill -9 $process

  limited child 'tail /dev/zero; echo survived; sleep 1d'
  for n in 1 2 3; do limited first$n 'exec tail /dev/zero'; done
  for name in killed child first{1..3}; do within 120 "ended $runtime-$name | grep ."; done

  is "$runtime: killed by hand" "Error 137" "$(ended $runtime-killed)"
  for name in child first{1..3}; do is "$runtime: $name" "OOMKilled 137" "$(ended $runtime-$name)"; done
done
tally
