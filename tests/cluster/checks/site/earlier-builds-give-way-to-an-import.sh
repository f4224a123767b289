#!/usr/bin/env bash
# On a small disk, an import erases the earlier builds that no container has, and keeps the one that a pod still runs. A removal erases the rest.
. "$CHECKS/lib.sh"; . "$here/images.bash"
lab hosts $L 1; mkdir -p $D/1/agent/containerd; mount -t tmpfs -o size=200m small $D/1/agent/containerd || broken "cannot mount"
up 1; laptop
builds() { ctr 1 images ls -q | grep -c '/app@'; }

import app:dev used; k run old --image app:dev -- sleep 1d >/dev/null; running pod/old
for size in 31 32 33; do import app:dev build-$size --filler-mib $size; done
is "the newest build" build-33 "$(sees app:dev 1)"
is "the builds on the node" 3 "$(builds)"
is "the build of the running pod" used "$(k exec old -- cat /build)"

k delete pod old --now >/dev/null; within 60 '[ -z "$(ctr 1 containers ls -q)" ]' || broken "the container stays"
image remove app:dev >/dev/null; is "the builds after the removal" 0 "$(builds)"
tally
