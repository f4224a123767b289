#!/usr/bin/env bash
# With crun under skiff's shim, execs have the OOM score of their container, and the host's /dev/null keeps its owner.
. "$CHECKS/lib.sh"
. "$here/runtime.bash"
use_own_shim; hide_cgroup_v2
# A device of its own, so that a failure leaves the machine alone.
mkdir $D/dev; mount -t tmpfs dev $D/dev && mknod -m 666 $D/dev/null c 1 3 && mount --bind $D/dev/null /dev/null || broken "cannot mount"
umount -l $D/dev

up 1 --default-runtime crun
pod p '' 'securityContext: {runAsUser: 1234}'; running pod/p
is "the owner of /dev/null after a start" 0 "$(stat -c %u /dev/null)"
is "the score of an exec" 1000 "$(k exec p -- cat /proc/self/oom_score_adj)"
is "the input of an exec" "character special file" "$(k exec p -- sh -c 'cat /dev/stdin && stat -L -c %F /dev/stdin')"
is "the owner of /dev/null after execs" 0 "$(stat -c %u /dev/null)"
tally
