#!/usr/bin/env bash
# On a disk that has other people's files, the user nobody can neither read nor remove anything of a volume: not a new one, its clone,
# snapshot, restore, move or deleted data, nor one that was open before skiff started. The other files stay usable, and so do the volumes
# for a pod of that same user. With EARLIER=BINARY, that release makes the first volumes.
. "$CHECKS/lib.sh"
. "$CHECKS/copies/trees.bash"
nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
for n in 1 2; do disk_at $D/disk$n ext4 300M; done
share() { mkdir -m 777 $1/photos; echo holiday >$1/photos/file; chmod $2 $1; }
current=$SKIFF_BIN; export SKIFF_BIN=${EARLIER:-$SKIFF_BIN}
up 2 "${DESTINATION[@]}" --volume-backup-schedule-cron never; define_snapshots
k -n kube-system create configmap local-path-config >/dev/null --from-literal \
  'config.json={"nodePathMap": [{"node": "n1", "paths": ["'$D/disk1'"]}, {"node": "n2", "paths": ["'$D/disk2'"]}]}'
apply <<<'{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: named}, provisioner: rancher.io/local-path, reclaimPolicy: Retain,
  volumeBindingMode: WaitForFirstConsumer, parameters: {pathPattern: "{{ .PVC.Namespace }}/{{ .PVC.Name }}/"}}'
secret() { claim "$@"; bound $1; echo secret >$(directory_of $1)/note; chmod 666 $(directory_of $1)/note; }
reader() { user $1 $1 '' 'securityContext: {runAsUser: 65534}'; running pod/$1; }
uses() { k exec $1 -- sh -c 'touch /data/new && cat /data/note' 2>&1; }
readable() { nobody grep -Rlsx secret $D/disk1 $D/disk2 $D/1 $D/2 --include note; }

secret used n1; secret idle n1; secret deleted n1; secret pattern n1 'storageClassName: named'; secret remote n2; reader used
gone=$(directory_of deleted); k delete pvc deleted >/dev/null; await "the deletion" "[ ! -e $gone ]"
for n in 1 2; do lab stop $L $n; done
share $D/disk1 755; share $D/disk2 777
[ -n "$(readable)" ] || broken "the volumes are not open"
export SKIFF_BIN=$current; for n in 1 2; do lab start $L $n; done
within 120 '[ -z "$(readable)" ]'; is "earlier volumes that are open" '' "$(readable)"
is "the pod that ran meanwhile" secret "$(uses used)"

secret new n1; secret new-pattern n1 'storageClassName: named'; secret moved n1; secret dropped n2
claim clone n1 "$(clone_of used)"; snapshot nightly idle; bound clone; await "the snapshot" 'taken nightly'
backup used saved; claim restored n2 "$(from_backup saved)"; bound restored; must volume move moved --to n2
gone=$(directory_of dropped); k delete pvc dropped >/dev/null; await "the deletion" "[ ! -L $gone ]"
is "later ones that are open" '' "$(readable)"

is "another user's files" holiday "$(nobody sh -c "touch $D/disk1/photos/new $D/disk2/new && ls $D/disk1 >/dev/null && cat $D/disk1/photos/file")"
nobody rm -rf $D/disk{1,2}/{*,*/*,.[!.]*} 2>/dev/null
must volume undelete deleted; must volume undelete dropped
for name in idle pattern remote new new-pattern clone restored moved deleted dropped; do
  reader $name; is "a pod with $name" secret "$(uses $name)"; k delete pod $name >/dev/null
done
is "the snapshot" secret "$(cat $(snapshot_path nightly)/note)"

erased=$(directory_of idle); real=$(realpath $erased); k annotate $(volume_of idle) volume.skiff.io/erase-immediately=true >/dev/null; k delete pvc idle >/dev/null
is "an erasure leaves nothing" yes "$(works "[ ! -e $real ] && [ ! -L $erased ]")"
is "problems with volumes" '' "$(problems | grep -E 'VolumesOpen|VolumeNotErased')"
tally
