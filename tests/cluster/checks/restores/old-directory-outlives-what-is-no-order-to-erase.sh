#!/usr/bin/env bash
# While the node of the old directories is down, one volume is lost and its claim deleted, and another claim is deleted with its data.
# Only the second gives up its old directory. One that a pod has had through a hostPath stays too.
. "$CHECKS/lib.sh"
. "$CHECKS/backups/backups.bash"
up 2; separate_storage
declare -A old
for name in lost sound mounted; do filled $name n2 dear; old[$name]=$(directory_of $name); must volume move $name --to n1; done
pod reader '' "nodeName: n2, volumes: [{name: h, hostPath: {path: $D/2/storage}}]" "volumeMounts: [{name: h, mountPath: /old, subPath: ${old[mounted]##*/}}]"
running pod/reader; must k delete pod reader

lab stop $L 2; rm -r $(directory_of lost)
must k delete pvc lost sound; await "the deletions" '[ $(k get pv -o name | wc -l) = 1 ]'
# The end of the day, as in copies/old-directory-stays-for-a-day.sh.
sed -Ei 's/"secondsLeft":[0-9]+/"secondsLeft":0/' $D/2/agent/kubelet/old-volume-directories/*; lab start $L 2
await "the verdicts" "! grep -rq . $D/2/agent/kubelet/old-volume-directories"

is "the old directory of a claim that was deleted with its data" fails "$(outcome test -e ${old[sound]})"
is "the only copy of the lost volume" dear "$(cat ${old[lost]}/note)"
is "the directory that a pod has had" dear "$(cat ${old[mounted]}/note)"
tally
