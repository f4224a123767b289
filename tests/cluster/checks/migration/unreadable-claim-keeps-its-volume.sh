#!/usr/bin/env bash
# A claim that `--skip-unreadable` leaves out was not deleted by anybody. The data of its volume stays on the disk, so that the source can still use it.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k3s_files
volume=$K3S/storage/pvc-1_default_data; mkdir -p $volume; echo precious >$volume/file
kine $K3S/server/db/state.db <<END
$(k3s_node),
{apiVersion: "v1", kind: "PersistentVolume", metadata: {name: "pvc-1", annotations: {"pv.kubernetes.io/provisioned-by": "rancher.io/local-path"}},
  spec: {accessModes: ["ReadWriteOnce"], capacity: {storage: "1Gi"}, claimRef: {namespace: "default", name: "data", uid: "1"}, hostPath: {path: "$volume"},
    persistentVolumeReclaimPolicy: "Delete", storageClassName: "local-path",
    nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: "kubernetes.io/hostname", operator: "In", values: ["n1"]}]}]}}},
  status: {phase: "Bound"}}
END
python3 -c 'import sqlite3, sys
with sqlite3.connect(sys.argv[1]) as db:
    db.execute("INSERT INTO kine (name, deleted, value) VALUES (?, 0, ?)", ("/registry/persistentvolumeclaims/default/data", b"k8s:enc:aescbc:v1:lost:" + bytes(64)))
' $K3S/server/db/state.db || broken
! migrate && grep -q unreadable $D/said || broken "the claim is readable"
migrate --skip-unreadable || right "the migration stops: $(tail -n 1 $D/said)"
start_migrated; within 40 ready n1 || broken "the node is not Ready"
within 20 test ! -e $volume/file && wrong "the volume's data was erased"
right "the data is kept, and the volume is $(field pv/pvc-1 .status.phase)"
