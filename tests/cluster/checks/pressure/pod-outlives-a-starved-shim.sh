#!/usr/bin/env bash
# A shim that cannot run for some seconds costs its pod nothing: a container starts meanwhile, and containerd restarts.
. "$CHECKS/lib.sh"
up 1
pod p 'exec sleep 4242'; running pod/p
process=$(pod_processes $(field pod/p .metadata.uid) | tail -n 1)
shim=$(awk '$1 == "PPid:" { print $2 }' /proc/$process/status)
grep -q containerd-shim /proc/$shim/comm || broken "the pod's shim is not found"
debugger() { field pod/p .status.ephemeralContainerStatuses[0].state | jq -r 'keys[0]'; }

kill -STOP $shim
k debug p --profile baseline --image busybox:lab -- sleep 1d >/dev/null
sleep 6; kill -CONT $shim
within 60 '[[ $(debugger) =~ running|terminated ]]'
is "a container that starts meanwhile" running "$(debugger)"

kill -STOP $shim
kill -9 "$(cat "/run/skiff-$(host_id 1)/containerd/skiff.pid")"
sleep 15; kill -CONT $shim
is "an exec after containerd's restart" yes "$(works k exec p -c c -- true)"
is "the container's process" yes "$(kill -0 $process && echo yes)"
is "its restarts" 0 "$(field pod/p '.status.containerStatuses[0].restartCount')"
tally
