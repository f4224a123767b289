#!/usr/bin/env bash
# The data of a deleted PersistentVolume, and a snapshot whose namespace is deleted, come back with one command. Kept data gives way before
# a pod is evicted. If it cannot be erased, `skiff status` names its directory until that is mended.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
disk_at $D/1 ext4 1G -m 0
up 1 --eviction-hard 'nodefs.available<30%'; define_snapshots
pod bystander; running pod/bystander
kept() { dirname "$(grep -rlx $1 $D/1/storage --include note)"; }

filled db n1 rows; k delete --wait=false $(volume_of db) pvc/db >/dev/null; await "the deletion" '[ -z "$(k get pv -o name)" ]'
must volume undelete db
is "after the deletion of its PersistentVolume" rows "$(first_sight db note)"

k create namespace shop >/dev/null; ns=shop; within 20 k get sa default
filled orders n1 monday; snapshot nightly orders; await "the snapshot" 'taken nightly'; echo ruined >$(directory_of orders)/note
k delete namespace shop >/dev/null; await "the deletion" '[ -z "$(k get volumesnapshotcontents -o name)" ]'
must volume undelete shop/nightly; within 20 k get sa default
is "a snapshot of a deleted namespace" monday "$(first_sight nightly note)"
ns=default

# Below the eviction threshold, but far from 90 % of the disk.
filled large n1 bulk; fallocate -l 100M $(directory_of large)/bulk; k delete pvc large >/dev/null; await "the deletion" 'kept bulk | grep deleted'
leave_free $D/1 $(($(df -k --output=size $D/1 | tail -n 1) * 3 / 10 - 20 * 1024))
is "kept data on a disk that is short" yes "$(works '! kept bulk | grep deleted')"
is "the pod, and Events of evictions" 'Running ' "$(phase pod/bystander) $(warnings reason=Evicted)"

disk_at $D/second ext4 100M -m 0
k -n kube-system create configmap local-path-config --from-literal 'config.json={"nodePathMap": [{"node": "n1", "paths": ["'$D/second'"]}]}' >/dev/null
for name in mounted locked; do
  apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $name, annotations: {volume.kubernetes.io/selected-node: n1}},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}"
  bound $name; mkdir $(directory_of $name)/$name; k delete pvc $name >/dev/null; await "the deletion" "ls -d $D/second/.deleted-*/$name"
done
obstacle=$(echo $D/second/.deleted-*/mounted); mount -t tmpfs obstacle $obstacle; chattr +i $D/second/.deleted-*/locked
leave_free $D/second 2048
names() { within 150 "problems | grep VolumeNotErased | grep -F '$1'" && echo yes; }
is "the status names a directory with a mount" yes "$(names ${obstacle%/*})"
umount $obstacle
is "the status names the rest of an erasure" yes "$(names $D/second/.erase-)"
chattr -R -i $D/second/.erase-*
is "after the remedy" succeeds "$(outcome within 120 '! problems | grep VolumeNotErased && ! ls -A $D/second | grep -E "deleted|erase"')"
tally
