#!/usr/bin/env bash
# Generated trees come out of clones, snapshots and moves as they went in, on ext4, XFS and Btrfs, and on a disk that is only just
# large enough. rsync and find judge.
. "$CHECKS/lib.sh"
. "$here/trees.bash"
three_disks; up 3; separate_storage; define_snapshots

for n in 1 2 3; do
  name=${types[n]}; next=$((n % 3 + 1))
  tree $name $n
  claim $name-clone n$n "$(clone_of $name)"; snapshot $name $name; await "the snapshot of $name" "taken $name"
  claim $name-snapshot n$n "dataSource: {apiGroup: $SNAPSHOTS, kind: VolumeSnapshot, name: $name}"
  for copy in clone snapshot; do
    bound $name-$copy
    is "$name: the $copy" none "$(differences $D/$name $(directory_of $name-$copy))"
  done

  old=$(directory_of $name)
  is "$name: the result of a move" '.*not copied: /device-block \(device file\), /device-null \(device file\);.* is kept' \
    "$(volume move $name --to n$next 2>&1 | tail -n 1)"
  is "$name: the move to ${types[next]}" none "$(differences $D/$name $(directory_of $name) 'device-*')"
  is "$name: the old directory" none "$(differences $D/$name $old)"

  leave_free $D/$n/storage $(($(du -sk $old | cut -f 1) * 5 / 4 + RESERVED_KIB))
  must volume move $name --to n$n
  is "$name: the move back to a full disk" none "$(differences $D/$name $(directory_of $name) 'device-*')"
  rm $D/$n/storage/ballast
done
is "Events about incomplete copies" '' "$(warnings reason=IncompleteCopy)"
tally
