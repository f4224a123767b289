#!/usr/bin/env bash
# A server that was removed while it was off learns of that from `skiff status`, which does not send it towards a reset.
# No message tells the operator to delete the data directory, because the local volumes are in it.
. "$CHECKS/lib.sh"
. "$here/servers.bash"
servers 3
lab stop $L 3; on 1 skiff member remove n3 >/dev/null || broken; lab start $L 3
within 30 "grep -a 'was removed' $D/3.log" || broken "the others do not reject it"; sleep 4
status=$(LAB_KUBECONFIG=$D/kc3 on 3 skiff status --data-dir $D/3 2>&1)
is "status says that it was removed" yes "$(grep -q 'was removed' <<<"$status" && echo yes)"
is "advice on a lost quorum" 0 "$(grep -c 'lost quorum' <<<"$status")"
is "advice to delete the data directory" '' "$(grep -aoE -m 1 '(delete|remove) its (--data-dir|data directory)' $D/3.log)"
tally
