#!/usr/bin/env bash
# `skiff volume undelete` brings back the claim of a deleted namespace, also after a restart of its node, and never replaces a new claim.
# A class can ask for immediate erasure, a full disk gets the room back, and other users cannot read the volumes of a second disk.
. "$CHECKS/lib.sh"
mkdir $D/disk; truncate -s 100M $D/image; mkfs.ext4 -q -m 0 $D/image && mount -o loop $D/image $D/disk || skipped "no loop device"
up 1 --default-local-storage-path $D/disk
volume() { on 1 skiff volume "$@" --kubeconfig $D/kc 2>&1; }
claim() {   # claim NAMESPACE CONTENT [CLASS]
  apply -n $1 <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, annotations: {volume.kubernetes.io/selected-node: n1}},
    spec: {storageClassName: ${3:-local-path}, accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}"
  within 60 "[ \"\$(field pvc/data .status.phase -n $1)\" = Bound ]" || broken "no volume"
  echo $2 >"$(echo $D/disk/*_$1_data)/file" || broken
}
gone() { k delete "$@" >/dev/null; within 60 '[ -z "$(k get pv -o name)" ]' || broken "the volume stays"; }
has() { grep -rlx $1 $D/disk; }

k create namespace shop >/dev/null; claim shop monday; first=$(field pvc/data .spec.volumeName -n shop)
is "what another user reads" '' "$(setpriv --reuid 61234 --regid 61234 --clear-groups cat $D/disk/*_shop_data/file 2>/dev/null)"
gone namespace shop
is "the list" '.*skiff volume undelete shop/data.*' "$(volume list)"

k create namespace shop >/dev/null; claim shop tuesday
is "beside a new claim" '.*there is a new claim shop/data.*' "$(volume undelete shop/data)"
gone namespace shop
is "after two deletions" '.*choose with --volume.*' "$(volume undelete shop/data)"

lab stop $L 1; lab start $L 1; within 60 'volume list | grep undelete' || broken "no restart"
is "the command" 'apply your manifests again.*shop/data is back on n1' "$(volume undelete shop/data --volume $first)"
within 20 k -n shop get sa default
apply -n shop <<<"{apiVersion: v1, kind: Pod, metadata: {name: reader}, spec: {terminationGracePeriodSeconds: 0,
  volumes: [{name: v, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: c, image: 'busybox:lab', command: [sleep, 1d], volumeMounts: [{name: v, mountPath: /data}]}]}}"
running -n shop pod/reader
is "what a pod reads" monday "$(k -n shop exec reader -- cat /data/file)"

head -c 82M /dev/zero >$D/disk/filler 2>/dev/null
is "a deleted volume on a full disk goes" yes "$(works '! has tuesday')"
is "the volume that is back stays" '.+' "$(has monday)"
rm $D/disk/filler; gone namespace shop

apply <<<'{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: secret, annotations: {volume.skiff.io/erase-immediately: "true"}},
  provisioner: rancher.io/local-path, volumeBindingMode: WaitForFirstConsumer}'
claim default keys secret; gone pvc data
is "data that is to be erased at once" '' "$(has keys)"
tally
