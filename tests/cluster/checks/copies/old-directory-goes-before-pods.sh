#!/usr/bin/env bash
# An old directory gives way before the node reports disk pressure, also at a threshold far above the default.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
disk_at $D/2 ext4 400M -m 0
up 1; separate_storage; lab hosts $L 2
# An unpacked runtime would take a third of the disk.
lab start $L 2 agent --server $API --token $TOKEN --eviction-hard 'nodefs.available<50%' --runtime-source host; await "the agent" 'ready n2'
pod bystander '' 'nodeName: n2'; running pod/bystander

filled data n2 note; old=$(directory_of data); head -c 100M /dev/zero >$old/blob
must volume move data --to n1
is "the old directory" note "$(cat $old/note)"
leave_free $D/2 $((150 * 1024))
await "its erasure" "! test -e $old"
is "the pod, and Events of evictions" 'Running ' "$(phase pod/bystander) $(warnings reason=EvictionThresholdMet)"
tally
