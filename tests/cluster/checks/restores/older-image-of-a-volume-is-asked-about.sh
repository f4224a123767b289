#!/usr/bin/env bash
# The disk that survives a server has an image of a volume from before its newest backup. `skiff restore` asks, under the old node name and
# under a new one, although the volume is written to after the restore. It does not ask about a volume that is as it was in its backup.
# No pod starts on the old image before the answer, and it is not backed up. A VolumeSnapshot on the disk goes to the new node.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
. "$CHECKS/disks/snapshots.bash"
site 1; define_snapshots
filled db n1 monday; filled idle n1 same; backup db monday; backup idle idle
snapshot kept idle; await "the VolumeSnapshot" 'taken kept'
directory=$(directory_of db); cp -a $directory $D/image
echo friday >$directory/note; backup db friday
must on 1 skiff snapshot save --name last --kubeconfig $D/kc; lab stop $L 1 KILL
restore() { on $host timeout $((100 * SLOWDOWN)) skiff restore --data-dir $D/$host --node-name n$host "$@" 2>&1; }
restore_objects() { must restore --step snapshot --snapshot "$(basename $STORE/last-*)" --token $TOKEN "${DESTINATION[@]}"; }
user_of() { pod $1-user '' "volumes: [{name: v, persistentVolumeClaim: {claimName: $1}}]" 'volumeMounts: [{name: v, mountPath: /v}]'; }
ask_and_answer() {
  export LAB_KUBECONFIG=$D/kc$host
  lab start $L $host server --kubelet-root-dir $D/$host/kubelet \
    --write-kubeconfig $LAB_KUBECONFIG --token $TOKEN --volume-backup-schedule-cron never "${DESTINATION[@]}"
  said=$(restore --step volumes --kubeconfig $LAB_KUBECONFIG); is "the exit code as n$host" 1 $?
  is "the question" '.*may be older than the backup friday.*skiff volume restore default/db --backup friday.*' "$said"
  is "failures" 1 "$(grep -c ': failed: ' <<<"$said")"
  user_of db; user_of idle; running pod/idle-user
  is "the pod of the old image" Pending "$(field pod/db-user .status.phase)"
  [ $host = 2 ] || is "its reason" yes "$(works "warnings involvedObject.name=db-user | grep 'skiff restore --step volumes'")"
  [ $host = 2 ] || is "its backup" '.*skiff restore --step volumes.*' "$(volume backup db 2>&1)"
  k delete pod db-user idle-user >/dev/null
  must volume restore db --backup friday --yes; must restore --step volumes --kubeconfig $LAB_KUBECONFIG
  is "the data" 'friday same' "$(cat $(directory_of db)/note $(directory_of idle)/note | xargs)"
}

rm -r $directory; cp -a $D/image $directory; cp -a $D/1/storage $D/disk
host=2; lab hosts $L 2; restore_objects
cp -a $D/disk $D/2/storage
ask_and_answer
is "the VolumeSnapshot" "n2:$D/2/storage/.snapshots/.*" "$(k get volumesnapshotcontents -o json | jq -r '.items[].status.snapshotHandle')"
lab stop $L 2

host=1; power_off 1; lab hosts $L 1; rm -rf "${D:?}/1"; mkdir -p $D/1/agent/images; cp $D/busybox.tar $D/1/agent/images; mv $D/disk $D/1/storage; restore_objects
echo of-a-pod >$directory/log
ask_and_answer
tally
