#!/usr/bin/env bash
# A node learns of a new build, but cannot get it. New pods wait for that build, and say so. A container that has run restarts from the
# earlier one, also after a restart of the agent without its server.
. "$CHECKS/lib.sh"; . "$here/images.bash"
lab hosts $L 2; mkdir -p $D/2/agent/containerd; mount -t tmpfs -o size=40m small $D/2/agent/containerd || broken "cannot mount"
up 3; laptop; import app:latest one
k run old --image app --overrides '{"spec":{"nodeName":"n2"}}' -- sh -c "cat /build; exec tail -f /build /is-$L" >/dev/null; running pod/old
is "an import that the node of a pod has no room for" ".*not imported: node n2: not enough disk space.*" \
  "$(build app:latest two --filler-mib 30 | image import - | tail -n 1)"

lab stop $L 2; import app:latest two --filler-mib 30; lab start $L 2
is "a new pod" ErrImagePull "$(SEES_SECS=6 sees app 2)"
is "the list" ".* n1, n3 n2 - default/old" "$(image list | tail -n 1 | xargs)"
is "the problem" yes "$(within 60 "on 1 skiff status --data-dir $D/1 | grep -q 'lacks an image of the cluster'" && echo yes)"

lab stop $L 1; lab stop $L 2; lab start $L 2
before=$(processes_with 2 is-$L); kill -9 $before
is "a restart without a server" yes "$(works '[ "$(processes_with 2 is-$L)" ] && [ "$(processes_with 2 is-$L)" != "$before" ]')"

mount -o remount,size=200m $D/2/agent/containerd; lab start $L 1; within 60 'ready n2' || broken "the server does not return"
is "a new pod when the node has room" two "$(sees app 2)"
tally
