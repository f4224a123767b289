#!/usr/bin/env bash
# A drill mounts no NFS volume, and no CSI driver finds its objects there. They return when the drill becomes the real cluster.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
site 1 --disable-agent; lab hosts $L 2
apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk, annotations: {pv.kubernetes.io/provisioned-by: nas.example}},
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, csi: {driver: nas.example, volumeHandle: real}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: nas}, provisioner: nas.example}"
pod share '' 'volumes: [{name: d, nfs: {server: 198.18.0.254, path: /real}}]' 'volumeMounts: [{name: d, mountPath: /data}]'
must on 1 skiff snapshot save --kubeconfig $D/kc; lab stop $L 1

must on 2 skiff restore --drill --step snapshot --token $TOKEN --data-dir $D/2 --node-name n2 "${DESTINATION[@]}"
lab start $L 2 server --write-kubeconfig $D/kc2 --token $TOKEN "${DESTINATION[@]}"
export LAB_KUBECONFIG=$D/kc2; host=2; await "the drill" 'k get --raw /readyz'
drivers() { k get pv/disk storageclass/nas -o json | jq '[.. | select(. == "nas.example")] | length'; }
is "fields that name the real driver" 0 "$(drivers)"
is "the pod with the share" yes "$(works 'warnings | grep "^share .*restore drill uses no NFS"')"
is "the class of local volumes" rancher.io/local-path "$(field storageclass/local-path .provisioner)"

must k delete pod share; lab stop $L 2; rm $D/2/server/drill
lab start $L 2; await "the real cluster" 'k get --raw /readyz'
is "fields that name it in the real cluster" 3 "$(drivers)"
tally
