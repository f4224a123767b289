#!/usr/bin/env bash
# The only survivor has a damaged log, and has put its store aside to fetch it from the others, which are gone.
# `--cluster-reset` then recovers what it can or refuses. It makes no empty cluster, and the copies of the state are not erased.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
up 1 --disable-agent; lab hosts $L 2; k create configmap precious >/dev/null || broken
server 2 --disable-agent; within 60 '[ "$(voters)" = "n1 n2" ]' || broken
for i in $(seq 20); do k create configmap later$i >/dev/null; done
lab stop $L 1 KILL; lab stop $L 2 KILL
db=$D/2/server/db
python3 - $db/log/*.raftlog <<'P' || broken
import sys
with open(sys.argv[-1], "r+b") as log:
    log.seek(len(log.read().rstrip(b"\0")) - 1500)
    log.write(b"\x5a" * 30)
P
lab start $L 2; within 20 "grep -a -e 'rejoining the cluster' -e 'log corrupted' $D/2.log" || broken "the damage is not noticed"
sleep 2; lab stop $L 2

said=$(on 2 skiff server --cluster-reset --data-dir $D/2 2>&1) || right "the reset is refused: $said"
lab start $L 2; within 30 at 2 get --raw /readyz || broken "no start after the reset"
at 2 get configmap precious >/dev/null 2>&1
verdict $? "$(grep -o '[0-9]* objects' <<<"$said") after the reset; copies of the earlier state: $(find $db -maxdepth 1 -name '[cs]*.damaged' | wc -l)"
