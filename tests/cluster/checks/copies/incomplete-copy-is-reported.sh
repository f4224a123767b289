#!/usr/bin/env bash
# A move sees attributes that change between its passes, and does not switch to a damaged copy. What a move, a clone or a
# snapshot cannot copy is named, and the old directory is then never erased.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
disk_at $D/1/storage xfs 320M; disk_at $D/2/storage ext4 64M
claim() { apply <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, annotations: {volume.kubernetes.io/selected-node: $2}},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}, ${3:-}}}"; }
up 2; separate_storage; define_snapshots

# paused_move NAME: a budget holds the move between its passes, until `resume`.
paused_move() {
  apply <<<'{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: db}, spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}}'
  await "the budget" '[ "$(field pdb/db .status.currentHealthy)" = 1 ]'
  request VolumeMove $1 "claimName: db, nodeName: n2"
  await "the end of the live passes" "field volumemove/$1 .status.message | grep PodDisruptionBudget"
}
resume() { k delete pdb db >/dev/null; await "the end of $1" "has_ended volumemove/$1"; }

writer db n1; old=$(directory_of db); mkdir $old/dir; head -c 2M /dev/urandom | tee $old/dir/blob >$old/dir/program
setfattr -n user.removed -v 1 $old/dir $old/dir/blob; setfacl -d -m u:1234:rwx $old/dir; chmod 4755 $old/dir/program
# Files that are three seconds old are not read again by the source.
await "the files to settle" "[ \$((\$(date +%s) - \$(stat -c %Z $old/dir/program))) -gt 4 ]"
paused_move damaged
blob=$(echo $D/2/storage/.copy-*/dir/blob); echo damage | dd of=$blob bs=1 seek=5000 conv=notrunc status=none; touch -r $old/dir/blob $blob
resume damaged; writes db
is "a move whose copy was damaged" 'Failed n1 .*other contents than the volume.*' "$(phase volumemove/damaged) $(node_of db) $(field volumemove/damaged .status.message)"

await "the removal of the draft" "[ -z \"\$(ls -d $D/2/storage/.copy-* 2>/dev/null)\" ]"
paused_move changed
setfattr -x user.removed $old/dir $old/dir/blob; touch $old/dir/new; setfacl -b $old/dir/new; echo more >>$old/dir/program
resume changed
is "changes between the passes" "Completed none" "$(phase volumemove/changed) $(differences $old/dir $(directory_of db)/dir)"

filled odd n1 note; old=$(directory_of odd); mkdir $old/mounted; mount -t tmpfs inner $old/mounted; touch $old/{large,locked}
# ext4 has one block for the attributes of a file.
setfattr -n user.large -v "$(printf %020000d 1)" $old/large; chattr +i $old/locked
claim clone n1 "$(clone_of odd)"; snapshot odd odd; bound clone; await "the snapshot" 'taken odd'
for name in clone odd; do
  await "the Event of $name" "warnings reason=IncompleteCopy,involvedObject.name=$name | grep ."
  for text in '/mounted \(mounted file system\)' '/locked \(immutable'; do
    is "the Event of $name" ".*$text.*" "$(warnings reason=IncompleteCopy,involvedObject.name=$name)"
  done
done
said=$(volume move odd --to n2 2>&1 | tail -n 1)
for text in '/mounted \(mounted file system\)' '/locked \(immutable' '/large \(attribute user.large\)' "$old is kept"; do
  is "the result of the move" ".*$text.*" "$said"
done
is "the time that the old directory has left" null "$(volume list -o json | jq --arg p $old '.orphans[] | select(.node == "n1" and .path == $p) | .secondsLeft')"
umount $old/mounted; chattr -i $old/locked
tally
