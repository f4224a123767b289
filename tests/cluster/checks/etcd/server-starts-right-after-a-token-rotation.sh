#!/usr/bin/env bash
# The token is rotated, and the server is restarted as soon as the command has succeeded. It starts with its unchanged flags, as it does after a pause.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
lab hosts $L 1; start_etcd
start 1 "${server[@]}" --write-kubeconfig $D/kc || broken "no server"
said=$(on 1 skiff token rotate 2>&1) || broken "$said"
lab stop $L 1
start 1; verdict $? "the last line of the log: $(tail -n 1 $D/1.log)"
