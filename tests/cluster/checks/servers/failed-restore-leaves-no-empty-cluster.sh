#!/usr/bin/env bash
# The only server has lost its store, and the restore fails because of a mistyped flag. When the service manager starts the server again,
# it does not serve an empty cluster with the old CAs. A second restore brings the objects back.
. "$CHECKS/lib.sh"
up 1 --disable-agent; k create configmap kept >/dev/null && on 1 skiff snapshot save >/dev/null 2>&1 || broken "no snapshot"
restore() { on 1 skiff snapshot restore $D/1/server/snapshots/*.gz --data-dir $D/1 "$@" >/dev/null 2>&1; }
state() { lab start $L 1; within 15 k get --raw /readyz && k get configmap kept -o name 2>&1; lab stop $L 1; }

lab stop $L 1; rm -r $D/1/server/db
restore --encryption-provider-config $D/missing/encryption.yaml && broken "the restore does not fail"
is "the answer after the failed restore" '' "$(state)"
is "the answer after the second restore" configmap/kept "$(restore && state)"
tally
