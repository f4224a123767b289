#!/usr/bin/env bash
# A server has kept its CAs, but its store is blank: it waits for servers that are lost too, or has refused to found an empty cluster.
# `skiff restore` does not take that for a restored cluster. It leaves a store with a state alone, even if that is only in the log.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$CHECKS/servers/servers.bash"
restore() { on 1 skiff restore --step snapshot --token $TOKEN --data-dir $D/1 "${DESTINATION[@]}" 2>&1; }
returns() { lab start $L 1; works k get configmap precious; }
site 1 --disable-agent
must k create configmap precious; must on 1 skiff snapshot save --kubeconfig $D/kc
is "a running server" ".*has the cluster already.*" "$(restore)"
lab stop $L 1 KILL
is "a stopped server" ".*has the cluster already.*" "$(restore)"

find $D/1/server/db -mindepth 2 -type f -delete; lab start $L 1; within 20 '! alive'; lab stop $L 1
is "the only server without its files" "restoring .*" "$(restore)"
is "its objects" yes "$(returns)"

lab hosts $L 2; server 2 --disable-agent; await "the second server" '[ "$(voters)" = "n1 n2" ] && grep n2 $D/1/server/peers.json'
must on 1 skiff snapshot save --kubeconfig $D/kc
lab stop $L 2; lab stop $L 1; rm -rf $D/1/server/db; lab start $L 1
await "the store of the waiting server" 'test -e $D/1/server/db/joined'; lab stop $L 1
is "a first server that waits for the others" "restoring .*" "$(restore)"
is "its objects" yes "$(returns)"
tally
