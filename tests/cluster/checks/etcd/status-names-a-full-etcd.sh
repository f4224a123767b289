#!/usr/bin/env bash
# If etcd is full, `skiff status` names etcd and its remedy.
. "$CHECKS/lib.sh"; . "$here/etcd.bash"
status() { on 1 skiff status --data-dir $D/1 2>&1 | grep -A 1 -E '^(error|warning|No problems)' | xargs -d '\n'; }
lab hosts $L 1; ETCD_QUOTA_BACKEND_BYTES=4000000 start_etcd
start 1 "${server[@]}" --token $TOKEN --write-kubeconfig $D/kc || broken "no server"
head -c 500000 /dev/zero | tr '\0' x >$D/big
within 20 "! k create configmap big-\$RANDOM --from-file $D/big" || broken "etcd does not fill up"
is "with a full etcd" '.*etcdctl.*' "$(status)"
tally
