#!/usr/bin/env bash
# The old directory of a move or a restore in place stays, and `skiff volume list` says how to get it back. It goes when its
# day is over, when its disk runs short, or when a move needs the room, but not if a volume names it.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
disk_at $D/2/storage ext4 256M -m 0
site 2
left() { volume list -o json | jq --arg p $1 '.orphans[] | select(.path == $p) | .secondsLeft // empty'; }
exists() { test -e $1 && echo exists || echo gone; }
moved() { filled $1 n2 $1; old=$(directory_of $1); head -c ${2:-1} /dev/zero >$old/blob; must volume move $1 --to n1; }

filled db n1 monday; backup db monday; old=$(directory_of db); echo tuesday >$old/note
must volume restore db --yes
is "the list after a restore in place" ".*n1 +$old +old directory of default/db, .*: erased in 24h.*mv PATH PATH.saved.*" "$(volume list)"
mv $old $old.saved; dir=$(volume list -o json | jq -r '.volumes[] | select(.claim == "db") | .path'); mv $dir $dir.replaced && mv $old.saved $dir
is "what a pod finds after the steps of the list" tuesday "$(first_sight db note)"

moved removed; rm -r $old
is "a directory that was removed by hand" '' "$(left $old)"

moved large 150M
is "the old directory of a move" "exists 86400" "$(exists $old/blob) $(left $old)"
must volume move large --to n2
is "that directory, after a move back has needed its room" gone "$(exists $old)"
must volume move large --to n1; old=$(volume list -o json | jq -r '.orphans[] | select(.node == "n2" and .secondsLeft) | .path')
is "the next old directory" exists "$(exists $old/blob)"
leave_free $D/2/storage 20000
await "the erasure on a disk that runs short" "! test -e $old"; rm $D/2/storage/ballast

moved expired; expired=$old; moved young; young=$old; moved named; named=$old; moved lost; lost=$old
rm -r $(directory_of lost)
apply <<<"{apiVersion: v1, kind: PersistentVolume, metadata: {name: back}, spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce],
  local: {path: $named}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n2]}]}]}}}}"
# The day is counted in the node's records. A new leader looks at all nodes.
lab stop $L 1
sed -Ei '/_(expired|named|lost)"/s/"secondsLeft":[0-9]+/"secondsLeft":0/' $D/2/agent/kubelet/old-volume-directories/*
lab start $L 1
await "the erasure at the end of the day" "! test -e $expired" 150
await "the end of the other records" "! grep -rE '_(named|lost)\"' $D/2/agent/kubelet/old-volume-directories"
is "a younger one, one that a volume names, and one whose successor is lost" "exists exists exists" "$(exists $young) $(exists $named) $(exists $lost)"
is "Events about the younger one" '' "$(warnings reason=OrphanedVolumeDirectory | grep "^n2 .*$young")"
tally
