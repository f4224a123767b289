#!/usr/bin/env bash
# A packaged manifest that k3s does not apply, because of a file NAME.yaml.skip, is not applied after the migration either.
# A new claim gets the same default class as before.
. "$CHECKS/lib.sh"; . "$here/source.bash"
lab hosts $L 1; k3s_files
mkdir $K3S/server/manifests; touch $K3S/server/manifests/local-storage.yaml.skip
kine $K3S/server/db/state.db <<END
$(k3s_node),
{apiVersion: "storage.k8s.io/v1", kind: "StorageClass", metadata: {name: "nas", annotations: {"storageclass.kubernetes.io/is-default-class": "true"}},
  provisioner: "nas.test"}
END
migrate || broken "$(tail -n 1 $D/said)"
start_migrated --disable-agent; within 30 k get serviceaccount default || broken "no cluster"
within 10 k get storageclass local-path
apply <<<'{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: new}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}'
is "the class of a new claim" nas "$(field pvc/new .spec.storageClassName)"
tally
