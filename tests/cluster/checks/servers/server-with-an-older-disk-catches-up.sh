#!/usr/bin/env bash
# One of three servers comes back with an earlier copy of its disk, as a virtual machine does after a rollback.
# It catches up, or it ends with a message that names `skiff member remove`. It does not panic.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
servers 3
lab stop $L 3; cp -a $D/3/server $D/earlier; lab start $L 3
for i in 1 2 3 4 5; do k create configmap c$i >/dev/null; done; within 30 at 3 get configmap c5 || broken
lab stop $L 3; rm -rf $D/3/server; mv $D/earlier $D/3/server; : >$D/3.log
# The service manager would start it again.
for _ in 1 2 3; do alive 3 2>/dev/null || lab start $L 3; within 6 at 3 get configmap c5 && right "it has caught up"; done
grep -aq 'member remove' $D/3.log && ! grep -aq panicked $D/3.log; verdict $? "$(tail -n 1 $D/3.log)"
